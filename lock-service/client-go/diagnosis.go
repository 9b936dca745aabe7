package palisade

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
)

const (
	// A shorter delay is less than a quarter of every TTL.
	shortestProcessPause = 250 * time.Millisecond
	maxProcessPauses     = 16
	// An attempt that fails this close to the deadline was probably cut off by it.
	cutOffTime = 100 * time.Millisecond
)

// pauses measures how late the renewer's timer fires.
type pauses struct {
	dueAt time.Duration
	// Each pause that is longer than all later ones.
	past []processPause
}

type processPause struct{ end, length time.Duration }

// expect records that the renewer has run at t, and when it should run again.
func (p *pauses) expect(t, dueAt time.Duration) {
	if length := t - p.dueAt; length >= shortestProcessPause {
		p.past = slices.DeleteFunc(p.past, func(old processPause) bool { return old.length <= length })
		p.past = append(p.past[max(len(p.past)+1-maxProcessPauses, 0):], processPause{t, length})
	}
	p.dueAt = dueAt
}

// longest returns the longest pause between since and t. It includes one that the renewer has not noticed yet.
func (p *pauses) longest(since, t time.Duration) time.Duration {
	longest := t - max(p.dueAt, since)
	for _, old := range p.past {
		longest = max(longest, min(old.length, old.end-since))
	}
	return longest
}

// failedAttempt says why a node did not serve a request.
type failedAttempt struct {
	// The node's URL, or empty if the failure is not about one node.
	node   string
	reason string
	// Whether an access token or a certificate was rejected.
	isRejected bool
}

func refusedAttempt(node string, problem *reply) failedAttempt {
	return failedAttempt{node, refused(problem, false).Error(), problem.rejectsCredential()}
}

func (r *reply) rejectsCredential() bool { return r.Code == "unauthenticated" || r.Code == "forbidden" }

// diagnosis is what has happened to a lease since its last confirmed renewal. It explains a loss, but never causes one.
type diagnosis struct {
	// When that renewal was sent, and when the next one was due.
	sent, dueAt  time.Duration
	hasAttempted bool
	// The last failure of each node. So a dead node does not hide that the others reject the credential.
	failures []failedAttempt
}

func (d *diagnosis) record(failure failedAttempt, timeLeft time.Duration) {
	if timeLeft <= 0 || timeLeft < cutOffTime && len(d.failures) > 0 && !failure.isRejected {
		return
	}
	isOutdated := func(old failedAttempt) bool { return old.node == failure.node || old.node == "" || failure.node == "" }
	d.failures = append(slices.DeleteFunc(d.failures, isOutdated), failure)
}

// explain returns the cause of a loss that is noticed at t, and its description. pause is the longest since d.sent.
func (d *diagnosis) explain(t, ttl, pause time.Duration) (LossCause, string) {
	var all, rejections []string
	for _, failure := range d.failures {
		text := failure.reason
		if failure.node != "" {
			text = failure.node + ": " + text
		}
		if all = append(all, text); failure.isRejected {
			rejections = append(rejections, text)
		}
	}
	if !d.hasAttempted {
		pause = max(pause, t-d.dueAt)
	}
	switch {
	case rejections != nil:
		return LossRejected, "a credential was rejected (" + strings.Join(rejections, "; ") + ")"
	case pause >= ttl/4 || !d.hasAttempted:
		return LossPaused, fmt.Sprintf("this process was paused for %.1f s", pause.Seconds())
	}
	return LossUnreachable, "the cluster was unreachable (" + cmp.Or(strings.Join(all, "; "), "no response") + ")"
}
