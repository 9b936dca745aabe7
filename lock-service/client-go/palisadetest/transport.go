package palisadetest

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	palisade "example.invalid/palisade/lock-service/client-go"
	"example.invalid/palisade/lock-service/client-go/internal/fakelink"
)

// The TTL in all answers. It is so long that a lock outlasts a stop in a debugger.
const ttl = 24 * time.Hour

const maxLocks = 1024

const defaultTimeoutMS = "55000"

const whyNotFree = " is held by another client, or within a minimum hold"

var lastPosition atomic.Int64

// transport answers the requests of the client as a node would.
type transport struct{ table *table }

// request has the fields of all request bodies that the fake reads.
type request struct {
	Lease               string
	Leases              []string
	Token               int64
	RequestID           string `json:"request_id"`
	Locks               []struct{ Name, Mode string }
	OneOf               []string `json:"one_of"`
	Owner               string
	Value               *string
	WaitMS              int64 `json:"wait_ms"`
	MinimumHoldMS       int64 `json:"minimum_hold_ms"`
	Lock, Once, Message string
	MaxAttempts         int  `json:"max_attempts"`
	RetryFailed         bool `json:"retry_failed"`
	Result              palisade.RunState
}

type object = map[string]any

func (t transport) NoteHeld(secret string, lose fakelink.Lose) {
	if c := t.table.find(secret); c != nil {
		c.lose = lose
		close(c.handedOver)
	}
}

func (t transport) RoundTrip(r *http.Request) (*http.Response, error) {
	var body request
	if r.Method == http.MethodPost {
		defer r.Body.Close()
		if err := json.NewDecoder(r.Body).Decode(&body); err != nil {
			return nil, err
		}
	}
	if err := r.Context().Err(); err != nil {
		return nil, err
	}
	answer, err := t.answer(r, body)
	if err != nil {
		return nil, err
	}
	answer["position"] = fmt.Sprintf("%d.0", lastPosition.Add(1))
	response := httptest.NewRecorder()
	if answer["code"] != nil {
		response.WriteHeader(http.StatusConflict)
	}
	if err := json.NewEncoder(response).Encode(answer); err != nil {
		return nil, err
	}
	return response.Result(), nil
}

func (t transport) answer(r *http.Request, body request) (object, error) {
	query := r.URL.Query()
	switch r.URL.Path {
	case "/healthz":
		return object{}, nil
	case "/v1/acquire":
		return t.acquire(r, body, nil)
	case "/v1/start":
		body.Locks = []struct{ Name, Mode string }{{Name: body.Lock}}
		return t.acquire(r, body, newJob(body))
	case "/v1/finish":
		return t.table.finish(body), nil
	case "/v1/history":
		return t.table.history(query.Get("lock"), query.Get("run")), nil
	case "/v1/leases":
		return t.lease(body.Lease), nil
	case "/v1/renew":
		return t.renew(body), nil
	case "/v1/cancel", "/v1/leases/revoke":
		if c := t.table.find(body.Lease); c != nil {
			if r.URL.Path == "/v1/cancel" {
				t.table.remove(c, "cancel")
				t.table.endMinimumHold(c)
			} else {
				t.table.remove(c, "lease_revoked")
			}
		}
		return object{"lease_id": leaseID(body.Lease), "result": "cancelled", "was_live": true}, nil
	case "/v1/update":
		if name, isHeld := t.table.setValue(body.Lease, body.Token, body.Value); isHeld {
			return object{"lock": name}, nil
		}
		return object{"code": "token_stale", "detail": "the lease holds no lock with this fencing token"}, nil
	case "/v1/locks":
		return t.view(query.Get("name")), nil
	case "/v1/fence":
		token, err := strconv.ParseInt(query.Get("token"), 10, 64)
		name := query.Get("lock")
		return object{"lock": name, "token": token, "verdict": t.table.verdict(name, token)}, err
	case "/v1/events":
		return notImitated("Watch"), nil
	}
	return notImitated(r.URL.Path), nil
}

func (t transport) acquire(r *http.Request, body request, job *job) (object, error) {
	if body.MinimumHoldMS < 0 {
		return object{"code": "invalid_request", "detail": "minimum_hold_ms is negative"}, nil
	}
	for _, name := range body.OneOf {
		body.Locks = append(body.Locks, struct{ Name, Mode string }{Name: name})
	}
	var names []string
	values := make(map[string]*string)
	for _, lock := range body.Locks {
		if lock.Mode != "" {
			return notImitated("Shared and Permits"), nil
		}
		if _, isNamed := values[lock.Name]; isNamed || lock.Name == "" {
			return object{"code": "invalid_request", "detail": "the name of a lock is empty, or given twice"}, nil
		}
		names, values[lock.Name] = append(names, lock.Name), body.Value
	}
	if len(names) > maxLocks {
		return object{"code": "invalid_request", "detail": fmt.Sprintf("expected 1 to %d locks", maxLocks)}, nil
	}
	until := time.Now().Add(time.Duration(body.WaitMS) * time.Millisecond)
	c := t.table.add(&claim{
		secret: body.Lease, names: names, isOneOf: body.OneOf != nil, owner: body.Owner, values: values, until: until,
		minimumHold: time.Duration(body.MinimumHoldMS) * time.Millisecond, job: job,
	})

	pollMS, err := strconv.Atoi(cmp.Or(r.Header.Get("Palisade-Timeout-Ms"), defaultTimeoutMS))
	if err != nil {
		return nil, err
	}
	timer := time.NewTimer(time.Until(c.until))
	defer timer.Stop()
	select {
	case <-c.decided:
	case <-timer.C:
	case <-time.After(time.Duration(pollMS) * time.Millisecond):
		// The client repeats the request, and the claim keeps its place.
		return object{"code": "still_waiting", "granted": false}, nil
	case <-r.Context().Done():
		return nil, r.Context().Err()
	}
	if len(t.table.holdsOf(c)) > 0 {
		grant := t.lease(body.Lease)
		grant["granted"], grant["request_id"], grant["locks"] = true, body.RequestID, grant["holds"]
		if c.job != nil && c.job.run != "" {
			grant["attempt"], grant["previous_attempt"] = c.job.hold.Attempt, c.job.previous
		}
		return grant, nil
	}
	t.table.remove(c, "cancel")
	if c.job != nil && c.job.refusal != nil {
		return c.job.refusal, nil
	}
	code := "wait_timeout"
	if body.WaitMS == 0 {
		code = "lock_held"
	}
	return object{"code": code, "detail": strings.Join(names, ", ") + whyNotFree}, nil
}

func (t transport) renew(body request) object {
	if body.Leases == nil {
		return t.lease(body.Lease)
	}
	var results []object
	for _, secret := range body.Leases {
		results = append(results, object{"lease_id": leaseID(secret), "renewal": t.lease(secret)})
	}
	return object{"leases": results}
}

func (t transport) lease(secret string) object {
	holds := []object{}
	if c := t.table.find(secret); c != nil {
		holds = t.table.holdsOf(c)
	}
	return object{
		"lease": secret, "lease_id": leaseID(secret), "holds": holds,
		"ttl_ms": ttl.Milliseconds(), "remaining_ms": ttl.Milliseconds(), "renew_after_ms": ttl.Milliseconds() / 3,
	}
}

func (t transport) view(name string) object {
	holders := []object{}
	if c := t.table.holderOf(name); c != nil {
		for i := range c.names {
			if c.names[i] == name {
				holders = append(holders, object{
					"owner": c.owner, "value": t.table.valueOf(c, name), "token": c.tokens[i], "mode": "exclusive",
					"lease_id": leaseID(c.secret), "remaining_ms": ttl.Milliseconds(), "ttl_ms": ttl.Milliseconds(),
				})
			}
		}
	}
	view := object{"lock": name, "holders": holders}
	if waiters := t.table.countWaiters(name); waiters > 0 {
		view["queue_length"], view["blocked_by"], view["first_waits_for"] = waiters, "held", object{"detail": name + whyNotFree}
	}
	return view
}

func notImitated(what string) object {
	detail := "the FakeCluster does not simulate " + what + "; use a real node: palisadetest.NewTestNode"
	return object{"code": "not_imitated", "detail": detail}
}

func leaseID(secret string) string {
	bytes, _ := hex.DecodeString(secret) // The client has made the secret.
	id := sha256.Sum256(bytes)
	return hex.EncodeToString(id[:16])
}
