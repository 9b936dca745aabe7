// Command judgeclient is a program that uses the client, for the judge that compares the clients of all languages. It
// reads requests as lines of JSON from standard input, and writes answers and events to standard output.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"reflect"
	"sync"
	"testing"
	"time"

	palisade "example.invalid/palisade/lock-service/client-go"
	"example.invalid/palisade/lock-service/client-go/palisadetest"
)

type request struct {
	ID        int64
	F         string
	Endpoints string
	CA        string
	TokenFile string `json:"token_file"`
	Name      string
	TTLMS     int64  `json:"ttl_ms"`
	TimeoutMS *int64 `json:"timeout_ms"`
	Workers   int
	MS        int64
	Locks     int
	Count     int
	Prefix    string
	Token     int64

	Run         *string
	MaxAttempts *int   `json:"max_attempts"`
	RetryFailed bool   `json:"retry_failed"`
	NextDue     *int64 `json:"next_due_unix_ms"`
	Fails       bool
	Message     *string
	Stops       bool
	Releases    bool
	AwaitsLoss  bool `json:"awaits_loss"`

	How           string
	CallbacksFail bool `json:"callbacks_fail"`

	Observe, Follows, Fake, Shared bool
	Step, After, Inner             string
	Permits, Limit                 int
	MinimumHoldMS                  int64 `json:"minimum_hold_ms"`
	MaximumHoldMS                  int64 `json:"maximum_hold_ms"`

	RequestTimeoutMS int64 `json:"request_timeout_ms"`
	Owner, Value     *string
	Metadata         map[string]string
	And              []string
	OneOf            []string `json:"one_of"`

	Proxy, Certificate, Key string
	Headers, Variables      map[string]string
	PathPrefix              string `json:"path_prefix"`
}

func (r request) header() http.Header {
	header := make(http.Header)
	for name, value := range r.Headers {
		header.Set(name, value)
	}
	return header
}

// message is an answer or an event.
type message map[string]any

var (
	errUsage = errors.New("wrong request")
	errWork  = error(&WorkFailed{})
)

// WorkFailed is the type that the job history shows for errWork.
type WorkFailed struct{}

func (*WorkFailed) Error() string { return "the work has failed" }

func usage(text string) error { return fmt.Errorf("%w: %s", errUsage, text) }

// user holds one lock at a time.
type user struct {
	output  *json.Encoder
	writing sync.Mutex

	mutex  sync.Mutex
	client *palisade.Client
	bug    *bug
	lock   *palisade.Lock
	token  int64
	// The locks that takeMany has acquired, and that giveBack releases.
	kept []*palisade.Lock
	// Cancels the running lock call.
	interrupt    context.CancelFunc
	election     *election
	fake         *palisadetest.FakeCluster
	observations []message
}

func main() {
	u := &user{output: json.NewEncoder(os.Stdout), bug: &bug{name: os.Getenv("PLANTED_BUG")}}
	if !u.bug.isKnown() {
		fmt.Fprintln(os.Stderr, "judgeclient: unknown PLANTED_BUG:", u.bug.name)
		os.Exit(2)
	}
	var running sync.WaitGroup
	lines := bufio.NewScanner(os.Stdin)
	lines.Buffer(nil, 1<<20) // A request can have many long names.
	for lines.Scan() {
		var r request
		if err := json.Unmarshal(lines.Bytes(), &r); err != nil {
			fmt.Fprintln(os.Stderr, "judgeclient: not a request:", err)
			os.Exit(2)
		}
		work := func() any { return u.do(r) }
		switch r.F {
		case "lock":
			ctx, err := u.beginLock()
			if err != nil {
				u.answer(r.ID, err)
				continue
			}
			work = func() any { return u.take(ctx, r) }
		case "tasks", "take", "give_back", "set_value", "fence", "holders", "once", "watch", "nested":
		default:
			u.answer(r.ID, work())
			continue
		}
		running.Go(func() {
			u.answer(r.ID, work())
		})
	}
	_ = u.do(request{F: "cancel"})
	running.Wait()
	_ = u.do(request{F: "unlock"})
	if u.client != nil {
		u.client.Close()
	}
}

func (u *user) write(m message) {
	u.writing.Lock()
	defer u.writing.Unlock()
	if err := u.output.Encode(m); err != nil {
		os.Exit(1) // the judge has gone
	}
}

// answer writes the result of a request: an error, or the fencing token.
func (u *user) answer(id int64, result any) {
	switch result := result.(type) {
	case nil:
		u.write(message{"id": id, "ok": message{}})
	case int64:
		u.write(message{"id": id, "ok": message{"token": result}})
	case message:
		u.write(message{"id": id, "ok": result})
	case error:
		answer := message{"id": id, "error": kind(result), "message": result.Error()}
		if failure, found := errors.AsType[*palisade.Error](result); found && failure.LossCause != "" {
			answer["loss_cause"] = failure.LossCause
		}
		u.write(answer)
	}
}

func kind(err error) string {
	_, hasMessage := err.(*palisade.JobError)
	switch {
	case errors.Is(err, context.Canceled):
		return "cancelled"
	case err == errWork || hasMessage:
		return "work"
	case errors.Is(err, palisade.ErrRunFailed):
		return "run_failed"
	case errors.Is(err, palisade.ErrHeld):
		return "held"
	case errors.Is(err, palisade.ErrLost):
		return "lost"
	case errors.Is(err, palisade.ErrUnavailable):
		return "unavailable"
	case errors.Is(err, palisade.ErrRefused):
		return "refused"
	}
	return "usage"
}

func (u *user) do(r request) any {
	switch r.F {
	case "open":
		config := palisade.Config{
			CA: r.CA, TokenFile: r.TokenFile, Transport: u.bug.plant,
			Log:   func(line ...any) { fmt.Fprintln(os.Stderr, line...) },
			Proxy: r.Proxy, Certificate: r.Certificate, Key: r.Key, PathPrefix: r.PathPrefix,
			Headers: r.header(), Timeout: time.Duration(r.RequestTimeoutMS) * time.Millisecond,
		}
		if r.Fake {
			u.fake = palisadetest.NewFakeCluster(&testing.T{})
			config.Endpoints, config.HTTPClient = u.fake.Config().Endpoints, u.fake.Config().HTTPClient
		}
		if r.Observe {
			config.Observer = func(_ context.Context, seen palisade.Observation) { u.observe(seen, r.CallbacksFail) }
		}
		if r.CallbacksFail {
			config.WaitContext = func(context.Context) context.Context { panic("broken WaitContext") }
			config.Log = func(...any) { panic("broken logger") }
		}
		if r.Endpoints != "" {
			config.Endpoints = []string{r.Endpoints}
		}
		client, err := palisade.New(config)
		if err != nil {
			return err
		}
		u.mutex.Lock()
		defer u.mutex.Unlock()
		u.client = client
		return nil
	case "settings":
		return settings(r)
	case "check":
		u.mutex.Lock()
		defer u.mutex.Unlock()
		if u.lock == nil {
			return palisade.ErrLost
		}
		if err := u.lock.Check(); err != nil && !u.bug.believes() {
			return err
		}
		if r.Name != "" {
			return u.lock.TokenOf(r.Name)
		}
		return u.token
	case "unlock":
		u.mutex.Lock()
		lock := u.lock
		u.lock = nil
		u.mutex.Unlock()
		if lock == nil {
			return usage("there is no lock")
		}
		u.bug.hold(0)
		if err := lock.Unlock(context.Background()); err != nil {
			return err
		}
		return nil
	case "cancel":
		u.mutex.Lock()
		defer u.mutex.Unlock()
		if u.interrupt != nil {
			u.interrupt()
		}
		return nil
	case "close":
		u.client.Close()
		return nil
	case "set_value":
		return u.setValue(r)
	case "fence":
		verdict, err := u.client.Fence(context.Background(), r.Name, r.Token)
		if err != nil {
			return err
		}
		return message{"verdict": verdict}
	case "holders":
		return u.holders(r)
	case "watch":
		return u.watch(r)
	case "fake":
		map[string]func(string){"hold": u.fake.Hold, "free": u.fake.Free, "lose": u.fake.Lose}[r.Step](r.Name)
		return nil
	case "observations":
		u.mutex.Lock()
		defer u.mutex.Unlock()
		return message{"all": append([]message{}, u.observations...)}
	case "once":
		return u.once(r)
	case "nested":
		return u.nested(r)
	case "history":
		return u.history(r)
	case "lead":
		return u.lead(r)
	case "election":
		return u.election.state()
	case "end_work":
		u.election.endings <- r.How
		return nil
	case "tasks":
		return u.tasks(r)
	case "take":
		return u.takeMany(r)
	case "count_held":
		return u.countHeld()
	case "give_back":
		return u.giveBack()
	}
	return usage("unknown f: " + r.F)
}

// settings returns what a new client has read. It needs reflection, because the client shows no access token.
func settings(r request) any {
	for name, value := range r.Variables {
		os.Setenv(name, value)
	}
	answer := message{}
	config := palisade.Config{CA: r.CA, TokenFile: r.TokenFile, Proxy: r.Proxy, Headers: r.header()}
	if r.Endpoints != "" {
		config.Endpoints = []string{r.Endpoints}
	}
	config.Transport = func(base http.RoundTripper) http.RoundTripper {
		if r.CA != "" {
			//lint:ignore SA1019 this is not the pool of the system
			answer["certificates"] = len(base.(*http.Transport).TLSClientConfig.RootCAs.Subjects())
		}
		return base
	}
	client, err := palisade.New(config)
	if err != nil {
		return err
	}
	field := func(of reflect.Value, name string) reflect.Value { return reflect.Indirect(of).FieldByName(name) }
	nodes, urls := field(reflect.ValueOf(client), "nodes"), []string{}
	for number := 0; number < nodes.Len(); number++ {
		urls = append(urls, field(nodes.Index(number), "url").String())
	}
	answer["endpoints"], answer["token"] = urls, field(field(reflect.ValueOf(client), "bearer"), "token").Elem().String()
	return answer
}

func (u *user) setValue(r request) error {
	u.mutex.Lock()
	lock := u.lock
	u.mutex.Unlock()
	if lock == nil {
		return palisade.ErrLost
	}
	if r.Value == nil {
		return lock.SetValue(context.Background(), "")
	}
	return lock.SetValue(context.Background(), *r.Value)
}

func (u *user) once(r request) any {
	name, options := lockArguments(r)
	if r.MaxAttempts != nil {
		options = append(options, palisade.MaxAttempts(*r.MaxAttempts))
	}
	if r.RetryFailed {
		options = append(options, palisade.RetryFailed())
	}
	if r.NextDue != nil {
		options = append(options, palisade.NextDue(time.UnixMilli(*r.NextDue)))
	}
	answer := message{}
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	work := func(held context.Context, lock *palisade.Lock) error {
		answer["attempt"], answer["previous"] = lock.Attempt(), nil
		if previous := lock.PreviousAttempt(); previous != "" {
			answer["previous"] = previous
		}
		if r.AwaitsLoss {
			<-held.Done()
		}
		if r.Releases {
			return lock.Unlock(ctx)
		}
		if r.Stops {
			stop()
		}
		if r.Fails && r.Message != nil {
			return &palisade.JobError{Message: *r.Message, Err: errWork}
		}
		if r.Fails {
			return errWork
		}
		return nil
	}
	var err error
	if r.Run == nil {
		answer["ran"], err = true, u.client.Record(ctx, name, work, options...)
	} else {
		answer["ran"], err = u.client.Once(ctx, name, *r.Run, work, options...)
	}
	if err != nil {
		return err
	}
	return answer
}

func (u *user) nested(r request) error {
	name, options := lockArguments(r)
	return u.client.WithLock(context.Background(), name, func(held context.Context, _ *palisade.Lock) error {
		return u.client.WithLock(held, r.Inner, func(context.Context, *palisade.Lock) error { return nil }, options...)
	}, options...)
}

func (u *user) history(r request) any {
	if r.Run == nil {
		r.Run = new(string)
	}
	history, err := u.client.History(context.Background(), r.Name, *r.Run)
	if err != nil {
		return err
	}
	return message{"holds": history.Holds, "last_success": history.LastSuccess, "run": history.Run}
}

func (u *user) holders(r request) any {
	holders, err := u.client.Holders(context.Background(), r.Name)
	if err != nil {
		return err
	}
	tokens, owners, values, modes := []int64{}, []string{}, []string{}, []string{}
	for _, holder := range holders {
		tokens, owners = append(tokens, holder.Token), append(owners, holder.Owner)
		values, modes = append(values, holder.Value), append(modes, holder.Mode)
	}
	return message{"tokens": tokens, "owners": owners, "values": values, "modes": modes}
}

func (u *user) watch(r request) any {
	var events []message
	wanted := palisade.Events{Lock: r.Name, Prefix: r.Prefix, After: r.After}
	for e, err := range u.client.Watch(context.Background(), wanted) {
		if err != nil {
			return err
		}
		events = append(events, message{"type": e.Type, "lock": e.Lock, "owner": e.Owner, "token": e.Token, "position": e.Position})
		if len(events) >= r.Count {
			break
		}
	}
	return message{"events": events}
}

func (u *user) observe(o palisade.Observation, fails bool) {
	seen := message{"kind": o.Kind, "locks": o.Locks, "token": o.Token, "ms": o.Duration.Milliseconds(), "error": ""}
	if o.Err != nil {
		seen["error"] = kind(o.Err)
	}
	u.mutex.Lock()
	defer u.mutex.Unlock()
	if u.observations = append(u.observations, seen); fails {
		panic("broken observer")
	}
}

// beginLock creates the context of a lock call before the call starts, so that the next cancel request can end it.
func (u *user) beginLock() (context.Context, error) {
	u.mutex.Lock()
	defer u.mutex.Unlock()
	switch {
	case u.client == nil:
		return nil, usage("open comes first")
	case u.interrupt != nil:
		return nil, usage("another lock is under way")
	case u.lock != nil && u.lock.Check() == nil:
		return nil, usage("there is a lock already")
	}
	ctx, cancel := context.WithCancel(context.Background())
	u.interrupt = cancel
	return ctx, nil
}

// lockArguments returns the name and the options for a lock request.
func lockArguments(r request) (name string, options []palisade.Option) {
	ttl := time.Duration(r.TTLMS) * time.Millisecond
	// The default StopTime of 1 s is too long for a TTL of 2 s.
	options = []palisade.Option{palisade.TTL(ttl), palisade.Metadata(r.Metadata)}
	if ttl/8 < time.Second {
		options = append(options, palisade.StopTime(ttl/8))
	}
	if r.TimeoutMS != nil {
		options = append(options, palisade.Wait(time.Duration(*r.TimeoutMS)*time.Millisecond))
	}
	if r.Owner != nil {
		options = append(options, palisade.Owner(*r.Owner))
	}
	if r.Value != nil {
		options = append(options, palisade.Value(*r.Value))
	}
	for _, other := range r.And {
		options = append(options, palisade.And(other))
	}
	if r.Shared {
		options = append(options, palisade.Shared())
	}
	if r.Limit > 0 {
		options = append(options, palisade.Permits(r.Permits, r.Limit))
	}
	if r.MinimumHoldMS > 0 {
		options = append(options, palisade.MinimumHold(time.Duration(r.MinimumHoldMS)*time.Millisecond))
	}
	if r.MaximumHoldMS > 0 {
		options = append(options, palisade.MaximumHold(time.Duration(r.MaximumHoldMS)*time.Millisecond))
	}
	if len(r.OneOf) > 0 {
		return r.OneOf[0], append(options, palisade.Or(r.OneOf[1:]...))
	}
	return r.Name, options
}

func (u *user) take(ctx context.Context, r request) any {
	name, options := lockArguments(r)
	lock, err := u.client.Lock(ctx, name, options...)
	u.mutex.Lock()
	defer u.mutex.Unlock()
	if err != nil {
		u.interrupt()
		u.interrupt = nil
		return err
	}
	u.interrupt = nil // A later cancel must not end the lock.
	old := u.lock
	u.lock, u.token = lock, lock.Token()
	u.bug.hold(time.Duration(r.TTLMS) * time.Millisecond)
	if old != nil {
		go func() { _ = old.Unlock(context.Background()) }() // The old lock was lost, and its loss was reported.
	}
	go u.report(lock, u.token)
	return u.token
}

// report writes an event if the lock is lost before it is unlocked.
func (u *user) report(lock *palisade.Lock, token int64) {
	<-lock.Context().Done()
	for u.bug.believes() {
		time.Sleep(10 * time.Millisecond)
	}
	u.mutex.Lock()
	isLost := u.lock == lock
	u.mutex.Unlock()
	if isLost {
		u.write(message{"event": "lost", "token": token, "message": lock.Check().Error()})
	}
}
