package palisade

import (
	"context"
	"time"
)

// SetValue replaces the [Value] of the lock, or of all locks that were acquired together. An empty text removes it.
// Calls for one Lock run one after the other, so none overtakes an earlier one.
//
// SetValue returns ErrLost if the lock is lost or unlocked. After another error, each lock has the old or the new
// value.
func (l *Lock) SetValue(ctx context.Context, text string) error {
	if err := l.Check(); err != nil {
		return err
	}
	err := l.setValue(ctx, text)
	if hasCode(err, "token_stale") || isLeaseGone(err) {
		l.lease.lose("its lease no longer holds it (" + err.Error() + ")")
	}
	if lost := l.Check(); lost != nil {
		return lost
	}
	return err
}

// setValue waits for its turn, and sends one update for each lock.
func (l *Lock) setValue(ctx context.Context, text string) error {
	lease := l.lease
	timeout := time.NewTimer(lease.client.timeout)
	defer timeout.Stop()
	select {
	case l.updating <- struct{}{}:
		defer func() { <-l.updating }()
	case <-timeout.C:
		return &Error{kind: ErrUnavailable, detail: "earlier calls of SetValue did not finish in time"}
	case <-ctx.Done():
		return &Error{detail: "the request was abandoned", cause: ctx.Err()}
	}
	var value any
	if text != "" {
		value = text
	}
	for name, token := range l.tokens {
		if err := l.Check(); err != nil {
			return err
		}
		answer, err := lease.client.call(ctx, request{
			path:  "/v1/update",
			body:  map[string]any{"lease": lease.secret(), "token": token, "value": value},
			about: subject{lease: lease.secret(), lock: name, token: token, after: l.valuePosition},
		})
		if err != nil {
			return err
		}
		l.valuePosition = answer.Position
	}
	return nil
}
