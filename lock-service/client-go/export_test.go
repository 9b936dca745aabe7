package palisade

import (
	"testing"
	"time"
)

// Patience is so long that only a test that has failed waits for it.
const Patience = time.Minute

// Eventually waits until isTrue returns true.
func Eventually(t testing.TB, promise string, isTrue func() bool) {
	t.Helper()
	for until := time.Now().Add(Patience); !isTrue(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(until) {
			t.Fatalf("never came true: %s", promise)
		}
	}
}

// HasRenewerWork reports whether the renewer has a lease, or its timer is set.
func (c *Client) HasRenewerWork() bool {
	c.renewer.mutex.Lock()
	defer c.renewer.mutex.Unlock()
	return len(c.renewer.leases) > 0 || c.renewer.timer.Stop()
}

// SpendRetryBudget makes each call fail that needs the retry budget within the next hour.
func (c *Client) SpendRetryBudget() { c.budget.left = -3600 * retriesPerSecond }
