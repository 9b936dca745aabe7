package palisade

import (
	"context"
	"encoding/json"
	"errors"
	"net/url"
	"time"
	"unicode/utf8"
)

// The result of a job is sent for one TTL, or for this long if that is longer. Without it, the work runs again.
const shortestFinish = 30 * time.Second

// RunState is what has become of a run, or of one of its attempts.
type RunState string

// The states of an attempt.
const (
	// Running means that the attempt holds the lock.
	Running RunState = "running"
	// Succeeded means that the holder has recorded a success.
	Succeeded RunState = "succeeded"
	// AttemptFailed means that the holder has recorded a failure.
	AttemptFailed RunState = "failed"
	// Unfinished means that the hold has ended without a result. The work may be done in part, or completely.
	Unfinished RunState = "unfinished"
)

// MaxAttempts is an option for [Client.Once]: how many attempts the run may have, by all callers together. Default: 3.
func MaxAttempts(count int) Option { return func(o *order) { o.MaxAttempts = &count } }

// RetryFailed is an option for [Client.Once]: also try again after a failure, and not only after an unfinished attempt.
func RetryFailed() Option { return func(o *order) { o.RetryFailed = true } }

// NextDue is an option for [Client.Once] and [Client.Record]: when the job's next success is due, if this call succeeds.
// Give the next scheduled start, plus the time that the job may take. After this date, the job is shown as overdue.
func NextDue(date time.Time) Option {
	unixMS := date.UnixMilli()
	return func(o *order) { o.NextDue = &unixMS }
}

// Attempt returns the number of this attempt, from 1, in the work of [Client.Once]. Otherwise it returns 0.
func (l *Lock) Attempt() int { return l.attempt }

// PreviousAttempt returns AttemptFailed or Unfinished from the second attempt on, and Unfinished if a restore may have
// lost an attempt. Otherwise it returns "".
func (l *Lock) PreviousAttempt() RunState { return l.previousAttempt }

// Once does the work with the lock, unless this run has succeeded. A run is a name such as a date or a version. ran
// reports whether Once has called the work. It takes the options of [Client.Lock], for one exclusive lock. It waits
// through outages, until [Wait] or ctx ends.
//
// If the work returns nil, the run has succeeded. If it returns an error, the run has failed, and the history shows the
// error's type. After a loss of the lock, the end of ctx or a panic, the attempt is unfinished, and the next caller takes
// over. Work that dies before its result is recorded runs again, so make it repeatable or use the fencing token.
//
// To store a message in the history instead of the error's type, return a [JobError]. A panic propagates. The work
// must wait for its goroutines, because the result is recorded as soon as it returns, even if ctx ends after that. If
// the lock was lost, Once returns ErrLost, whatever the work has returned.
//
// Once returns nil only if the cluster has confirmed that the run has succeeded. It returns ErrRunFailed if the run gets
// no further attempt, and ErrLost or ErrUnavailable if the cluster does not confirm the success of the work.
func (c *Client) Once(ctx context.Context, name, run string, work Work, options ...Option) (ran bool, err error) {
	if run == "" || !utf8.ValidString(run) {
		return false, errors.New("the run needs a name in UTF-8, such as a date or a version")
	}
	ran, err = c.doJob(ctx, name, run, work, options)
	if !ran && hasCode(err, "run_done") {
		return false, nil
	}
	return ran, err
}

// Record is like [Client.Once] without a run: every call does the work, and the history shows how it has ended.
func (c *Client) Record(ctx context.Context, name string, work Work, options ...Option) error {
	_, err := c.doJob(ctx, name, "", work, options)
	return err
}

func (c *Client) doJob(ctx context.Context, name, run string, work Work, options []Option) (ran bool, err error) {
	options = append(options[:len(options):len(options)], ThroughOutages(), func(o *order) { o.isJob, o.Once = true, run })
	lock, err := c.Lock(ctx, name, options...)
	if err != nil {
		return false, err
	}
	_, err = lock.run(ctx, work)
	return true, err
}

// checkJob returns an error if the options do not fit a job, or need one.
func (o *order) checkJob() error {
	switch {
	case o.Once == "" && (o.MaxAttempts != nil || o.RetryFailed):
		return errors.New("the options MaxAttempts and RetryFailed work only with Once")
	case !o.isJob && o.NextDue != nil:
		return errors.New("the option NextDue works only with Once and Record")
	case o.MaxAttempts != nil && *o.MaxAttempts < 1:
		return errors.New("the option MaxAttempts must be at least 1")
	case o.isJob && (o.hasOr || o.hasAnd || o.last().Mode != ""):
		return errors.New("a job has one exclusive lock: Once and Record do not work with And, Or, Shared or Permits")
	}
	return nil
}

// finish records how the work has ended, which frees the lock. It records nothing if the work may be incomplete. It
// returns nil if the result is recorded, and never ErrRefused, which would say that the work has not run.
func (l *Lock) finish(ctx context.Context, workErr error) error {
	lease := l.lease
	if err := l.Check(); err != nil {
		return err
	}
	if err := stopReason(ctx); err != nil {
		return &Error{detail: l.first + ": the work may be incomplete, so its result is not recorded", cause: err}
	}
	lease.markReleased() // Otherwise, a renewal could take the release for a loss.
	about := subject{lease: lease.secret(), token: l.tokens[asSent(l.first)], result: Succeeded}
	body := map[string]any{"lock": l.first, "lease": about.lease, "token": about.token}
	if workErr != nil {
		about.result, body["message"] = AttemptFailed, historyMessage(workErr)
	}
	body["result"] = about.result
	until := now() + max(lease.order.ttl, shortestFinish)
	if lease.client.isClosedSince(lease.order.since) {
		until = now() + lease.client.timeout
	}
	finish := request{path: "/v1/finish", body: body, about: about, until: until, isRelease: true}
	_, err := lease.client.call(context.WithoutCancel(ctx), finish)
	var e *Error
	if !errors.As(err, &e) {
		l.hasLeaseEnded.Store(len(lease.order.metadata) == 0)
		return nil
	}
	// After a lost answer, later holds may have pushed a recorded result out of the history.
	if isLeaseGone(e) || e.Code == "token_stale" || e.Code == "hold_not_found" && !e.uncertain {
		return lease.loseAfterRelease("the cluster rejected the result of the work (" + e.Error() + ")")
	}
	return &Error{kind: ErrUnavailable, detail: l.first + ": the work has finished, but its result is not confirmed: " + e.Error()}
}

// stopReason is like ctx.Err, but reads the clock. Work can see its deadline pass before the context's timer fires.
func stopReason(ctx context.Context) error {
	if deadline, found := ctx.Deadline(); found && ctx.Err() == nil && !time.Now().Before(deadline) {
		return context.DeadlineExceeded
	}
	return ctx.Err()
}

// History is what the cluster has recorded about the jobs of a lock.
type History struct {
	// Holds are the last 100 recorded holds, newest first.
	Holds []RecordedHold
	// LastSuccess is the last hold of the lock that has succeeded, even if it is not in Holds. It is nil if there is none.
	LastSuccess *RecordedHold `json:"last_success"`
	// Run is the run that was asked for. It is nil if the run has had no attempt, or is forgotten.
	Run *Run
}

// Run is the last attempt of a run.
type Run struct {
	State    RunState
	Attempts int
	Token    int64
}

// RecordedHold is a hold of [Client.Once] or [Client.Record]. The HTTP API's reference explains the fields.
type RecordedHold struct {
	Owner   string
	LeaseID string `json:"lease_id"`
	Token   int64
	Run     string
	Attempt int
	// The dates come from the nodes' clocks. Use time.UnixMilli. EndedUnixMS is 0 while the lock is held.
	BeganUnixMS int64 `json:"began_unix_ms"`
	EndedUnixMS int64 `json:"ended_unix_ms"`
	DurationMS  int64 `json:"duration_ms"`
	// End says how the hold has ended, such as "release" or "lease_expired". It is empty while the lock is held.
	End string
	// Result is Succeeded, AttemptFailed, or empty if the holder has recorded nothing.
	Result  RunState
	Message string
}

// History returns the recorded holds of a lock. Unless run is empty, it returns only those of this run, and its state.
func (c *Client) History(ctx context.Context, name, run string) (*History, error) {
	query := url.Values{"lock": {name}}
	if run != "" {
		query.Set("run", run)
	}
	answer, err := c.call(ctx, request{path: "/v1/history?" + query.Encode(), about: subject{lock: name}})
	if err != nil {
		return nil, err
	}
	var history History
	if err := json.Unmarshal(answer.text, &history); err != nil {
		return nil, &Error{kind: ErrUnavailable, detail: "the history cannot be read", cause: err}
	}
	return &history, nil
}
