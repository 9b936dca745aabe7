package palisade

import (
	"errors"
	"slices"
)

// The kinds of errors, for errors.Is. Any other error means that an argument is wrong, or that a context has ended.
var (
	// ErrHeld means that somebody else has the lock, and it did not become free in time. Try later.
	ErrHeld = errors.New("the lock is held by another client")
	// ErrLost means that you no longer have the lock, or never had it. Stop using the resource that the lock protects.
	ErrLost = errors.New("the lock is lost")
	// ErrUnavailable means that no node could serve the request in time. The request may still have had its effect. If
	// it acquired a lock, the client releases this lock in the background. It is also the error while a cluster grants
	// no locks after a restore. Try again, unless the message is about a certificate.
	ErrUnavailable = errors.New("no node could serve the request in time")
	// ErrRefused means that the request was rejected and had no effect. Error.Code says why.
	ErrRefused = errors.New("the cluster rejected the request")
	// ErrRunFailed means that a run of [Client.Once] gets no further attempt: its last attempt has failed, or its attempts
	// are used up. The error also matches ErrRefused.
	ErrRunFailed = errors.New("the run has failed")
)

// LossCause says why no node confirmed a renewal of a lock in time.
type LossCause string

const (
	// LossRejected means that an access token or a certificate was rejected.
	LossRejected LossCause = "rejected"
	// LossPaused means that this process was paused, suspended or starved of CPU.
	LossPaused LossCause = "paused"
	// LossUnreachable means that the cluster did not respond, or could not serve the renewals.
	LossUnreachable LossCause = "unreachable"
)

// Error is an error of one of the kinds above.
type Error struct {
	// Code is the cluster's error code, if the cluster rejected the request. The HTTP API's reference lists them.
	Code string
	// LossCause is set if the kind is ErrLost, and no node confirmed a renewal in time. Otherwise it is empty.
	LossCause LossCause

	kind   error
	detail string
	cause  error
	// Whether the request may have had its effect.
	uncertain bool
	// Whether a retry is useless, because the connections are set up wrongly.
	misconfigured bool
	// The cluster's error reply, or nil.
	problem *reply
}

// NewError makes an error like those of the client, for tests. kind is one of the kinds above, and code may be empty.
func NewError(kind error, code, detail string) *Error {
	return &Error{kind: kind, Code: code, detail: detail}
}

func (e *Error) Error() string {
	text := e.detail
	if e.Code != "" {
		text += " (" + e.Code + ")"
	}
	if e.cause != nil {
		text += ": " + e.cause.Error()
	}
	return text
}

// Is reports whether target is this error's kind. If the caller already holds the lock that it asked for, the error
// matches both ErrRefused and ErrHeld. ErrRunFailed matches the code "run_failed".
func (e *Error) Is(target error) bool {
	return e.kind != nil && target == e.kind || target == ErrHeld && e.Code == "already_held" ||
		target == ErrRunFailed && e.Code == "run_failed"
}

// Unwrap returns the cause of the error, for example the end of a context.
func (e *Error) Unwrap() error { return e.cause }

// hasCode reports whether the cluster answered with one of these codes.
func hasCode(err error, codes ...string) bool {
	e, found := errors.AsType[*Error](err)
	return found && slices.Contains(codes, e.Code)
}
