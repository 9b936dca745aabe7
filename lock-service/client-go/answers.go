package palisade

import (
	"crypto/sha256"
	"encoding/hex"
	"strconv"
	"strings"
)

// hold is a lock that a lease holds.
type hold struct {
	Lock  string
	Token int64
}

// subject is what a request is about. A reply that is about something else belongs to another request. A faulty proxy,
// or a connection that is out of step, can deliver such a reply.
type subject struct {
	// The secret of the lease, and the id of an acquire request.
	lease, requestID string
	locks            []*lockOrder
	isOneOf          bool
	// Whether a grant must have the number of an attempt.
	isOnce bool
	// The lock and the fencing token of a read, an update or a finish.
	lock   string
	token  int64
	result RunState
	// The position of an earlier reply. Nothing else tells one update from the next.
	after string
	// The leases of a renewal, in order.
	renewed []renewedLease
}

// renewedLease is a lease in a renewal, with the position of its last reply. Nothing else tells one renewal from the
// next.
type renewedLease struct{ id, after string }

// leaseResult is what the reply to a renewal says about one lease. It has either a Renewal or a Problem.
type leaseResult struct {
	LeaseID          string `json:"lease_id"`
	Renewal, Problem *reply
}

// leaseResults returns the results of a renewal. The reply to a request with one lease becomes a list of one.
func (a *reply) leaseResults() []leaseResult {
	switch {
	case a.Code != "":
		return []leaseResult{{LeaseID: a.LeaseID, Problem: a}}
	case a.Leases == nil:
		return []leaseResult{{LeaseID: a.LeaseID, Renewal: a}}
	}
	for _, result := range a.Leases {
		if result.Renewal != nil {
			result.Renewal.Position, result.Renewal.sent = a.Position, a.sent
		}
	}
	return a.Leases
}

// isRenewedBy reports whether the reply has a result for each lease of the request and no others, and is not old for all
// of them. It can seem old for some, whose last position is from before a restore of the cluster.
func (s *subject) isRenewedBy(a *reply) bool {
	results := a.leaseResults()
	if len(results) != len(s.renewed) {
		return false
	}
	isNew := false
	for i, result := range results {
		own := s.renewed[i]
		isValid := result.Renewal != nil && result.Renewal.Holds != nil
		if result.Problem != nil {
			isValid = result.Problem.LeaseID == "" || result.Problem.LeaseID == own.id
		}
		if !isValid || result.LeaseID != own.id {
			return false
		}
		isNew = isNew || result.Problem != nil || isLater(a.Position, own.after)
	}
	return isNew
}

// isAnsweredBy reports whether the reply belongs to the request. An error belongs to it unless the error names other ids.
func (r *request) isAnsweredBy(a *reply) bool {
	s := &r.about
	if a.Lease != "" && a.Lease != s.lease || a.RequestID != "" && a.RequestID != s.requestID ||
		a.LeaseID != "" && a.LeaseID != leaseID(s.lease) || a.Code == "token_stale" && a.Token != 0 && a.Token != s.token {
		return false
	}
	route, _, _ := strings.Cut(r.path, "?")
	if a.Granted != nil && !*a.Granted {
		return route == "/v1/acquire" || route == "/v1/start"
	}
	if a.Code != "" {
		return true
	}
	if a.Position == "" {
		return false
	}
	switch route {
	case "/v1/acquire", "/v1/start":
		return a.Granted != nil && a.LeaseID != "" && a.RequestID != "" && s.isGrantedBy(a.Locks) && s.isOnce == (a.Attempt > 0)
	case "/v1/finish":
		return a.Token == s.token && RunState(a.Result) == s.result
	case "/v1/history":
		return a.Holds != nil && a.Lock == asSent(s.lock)
	case "/v1/leases":
		return a.LeaseID != "" && a.Lease != ""
	case "/v1/renew":
		return s.isRenewedBy(a)
	case "/v1/update":
		// Grants and reads also name a lock.
		return a.Lock == s.lock && a.Granted == nil && a.Holders == nil && a.Verdict == "" && isLater(a.Position, s.after)
	case "/v1/leases/revoke":
		return a.LeaseID != "" && a.WasLive != nil
	case "/v1/cancel":
		return a.Result != ""
	case "/v1/locks":
		return a.Holders != nil && a.Lock == asSent(s.lock)
	case "/v1/fence":
		return a.Verdict != "" && a.Lock == asSent(s.lock) && a.Token == s.token
	}
	return false
}

// leaseID returns the public id of a lease.
func leaseID(secret string) string {
	bytes, _ := hex.DecodeString(secret) // newID has made the secret.
	id := sha256.Sum256(bytes)
	return hex.EncodeToString(id[:16])
}

// asSent returns a name as the cluster sees it. JSON replaces bytes that are not valid UTF-8.
func asSent(name string) string { return string([]rune(name)) }

// isGrantedBy reports whether holds names all locks of the request, or one if it wants only one, and no others.
func (s *subject) isGrantedBy(holds []hold) bool {
	tokens, named, needed := tokensOf(holds), 0, len(s.locks)
	if s.isOneOf {
		needed = 1
	}
	for _, lock := range s.locks {
		if _, found := tokens[asSent(lock.Name)]; found {
			named++
		}
	}
	return named == needed && len(holds) == needed
}

// hasAll reports whether holds names each of the locks with its fencing token.
func hasAll(holds []hold, tokens map[string]int64) bool {
	held := tokensOf(holds)
	for name, token := range tokens {
		if other, found := held[name]; !found || other != token {
			return false
		}
	}
	return true
}

func tokensOf(holds []hold) map[string]int64 {
	tokens := make(map[string]int64, len(holds))
	for _, held := range holds {
		tokens[held.Lock] = held.Token
	}
	return tokens
}

// isLater reports whether position comes after other in the log. Every position comes after the empty one.
func isLater(position, other string) bool {
	index, ordinal := parsePosition(position)
	otherIndex, otherOrdinal := parsePosition(other)
	return other == "" || index > otherIndex || index == otherIndex && ordinal > otherOrdinal
}

// parsePosition reads "index.ordinal". A part that is no number counts as zero.
func parsePosition(position string) (index, ordinal uint64) {
	first, second, _ := strings.Cut(position, ".")
	index, _ = strconv.ParseUint(first, 10, 64)
	ordinal, _ = strconv.ParseUint(second, 10, 64)
	return index, ordinal
}
