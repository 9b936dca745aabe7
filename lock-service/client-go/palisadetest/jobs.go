package palisadetest

import (
	"fmt"
	"time"

	palisade "example.invalid/palisade/lock-service/client-go"
)

const (
	defaultMaxAttempts = 3
	holdsShown         = 100
)

// job is the part of a claim that Once and Record add. The table's mutex guards it.
type job struct {
	// It is empty for Record.
	run         string
	maxAttempts int
	retryFailed bool
	// After the grant: the entry in the history, and the state of the attempt before it.
	hold     *palisade.RecordedHold
	previous palisade.RunState
	// The answer if the claim must not try its run.
	refusal object
}

func newJob(body request) *job {
	if body.MaxAttempts == 0 {
		body.MaxAttempts = defaultMaxAttempts
	}
	return &job{run: body.Once, maxAttempts: body.MaxAttempts, retryFailed: body.RetryFailed}
}

// lastAttempt returns nil if the run has had none. One that was cancelled does not count. The caller holds t.mutex.
func (t *table) lastAttempt(name, run string) *palisade.Run {
	for _, hold := range t.histories[name] {
		if run == "" || hold.Run != run || hold.End == "cancel" {
			continue
		}
		last := &palisade.Run{State: hold.Result, Attempts: hold.Attempt, Token: hold.Token}
		if hold.End == "" {
			last.State = palisade.Running
		} else if hold.Result == "" {
			last.State = palisade.Unfinished
		}
		return last
	}
	return nil
}

// refusalCode returns "" if the job may try its run, or wait for that.
func (j *job) refusalCode(last *palisade.Run) string {
	switch {
	case last == nil || last.State == palisade.Running:
		return ""
	case last.State == palisade.Succeeded:
		return "run_done"
	case last.Attempts >= j.maxAttempts || last.State == palisade.AttemptFailed && !j.retryFailed:
		return "run_failed"
	}
	return ""
}

// refuseRunsThatAreOver ends the waits that must not try their run. The caller holds t.mutex.
func (t *table) refuseRunsThatAreOver() {
	var waiting []*claim
	for _, c := range t.queue {
		if c.job != nil {
			last := t.lastAttempt(c.names[0], c.job.run)
			if code := c.job.refusalCode(last); code != "" {
				detail := fmt.Sprintf("attempt %d of the run %s: %s", last.Attempts, c.job.run, last.State)
				c.job.refusal = object{"code": code, "detail": detail}
				close(c.decided)
				continue
			}
		}
		waiting = append(waiting, c)
	}
	t.queue = waiting
}

// beginJob records the grant of the claim. The caller holds t.mutex.
func (t *table) beginJob(c *claim) {
	name, j := c.names[0], c.job
	j.hold = &palisade.RecordedHold{
		Owner: c.owner, LeaseID: leaseID(c.secret), Token: c.tokens[0], Run: j.run, BeganUnixMS: time.Now().UnixMilli(),
	}
	if last := t.lastAttempt(name, j.run); last != nil {
		j.hold.Attempt, j.previous = last.Attempts+1, last.State
	} else if j.run != "" {
		j.hold.Attempt = 1
	}
	t.histories[name] = append([]*palisade.RecordedHold{j.hold}, t.histories[name]...)
}

// finish records a result and frees the lock, unless the hold has ended.
func (t *table) finish(body request) object {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	if c := t.bySecret[body.Lease]; c != nil {
		c.job.hold.Result, c.job.hold.Message = body.Result, body.Message
		t.removeLocked(c, "release")
	}
	for _, hold := range t.histories[body.Lock] {
		if hold.Token == body.Token && hold.Result != "" {
			return object{"token": hold.Token, "result": hold.Result}
		}
	}
	return object{"code": "lease_ended", "detail": "the lease is no longer live"}
}

func (t *table) history(name, run string) object {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	holds := []palisade.RecordedHold{}
	var lastSuccess *palisade.RecordedHold
	for i, recorded := range t.histories[name] {
		hold := *recorded
		hold.DurationMS = hold.EndedUnixMS - hold.BeganUnixMS
		if hold.End == "" {
			hold.DurationMS = time.Now().UnixMilli() - hold.BeganUnixMS
		}
		if i < holdsShown && (run == "" || hold.Run == run) {
			holds = append(holds, hold)
		}
		if lastSuccess == nil && hold.Result == palisade.Succeeded {
			lastSuccess = &hold
		}
	}
	return object{"lock": name, "holds": holds, "last_success": lastSuccess, "run": t.lastAttempt(name, run)}
}
