package palisade

import (
	"reflect"
	"testing"
	"time"
)

func leases(count, bytes int, timeLeft time.Duration) (ready []readyLease) {
	for len(ready) < count {
		ready = append(ready, readyLease{&lease{bytes: bytes}, timeLeft, 14})
	}
	return ready
}

func TestRenewalsThatAreDueTogetherGetLongerAttempts(t *testing.T) {
	for _, test := range []struct {
		leases, bytes          int
		ttl, timeLeft, attempt time.Duration
	}{
		{6, maxBatchBytes / 2, time.Minute, time.Minute, 3 * time.Second},
		{2047, 70, time.Minute, time.Minute, time.Second},
		{10_000, 70, time.Minute, time.Minute, 9 * time.Second},
		{10_000, 70, 15 * time.Second, 12 * time.Second, 5 * time.Second},
		{10_000, 70, 15 * time.Second, 8 * time.Second, 4 * time.Second},
		{10_000, 70, 3 * time.Second, 700 * time.Millisecond, 500 * time.Millisecond},
	} {
		full := countFullRequests(leases(test.leases, test.bytes, test.timeLeft))
		if attempt := renewalAttempt(full, test.ttl, test.timeLeft); attempt != test.attempt {
			t.Error(test, attempt)
		}
	}
}

func TestSplitIntoBatches(t *testing.T) {
	for name, test := range map[string]struct {
		ready []readyLease
		sizes []int
	}{
		"many leases":       {leases(2050, 70, time.Minute), []int{1024, 1024, 2}},
		"long names":        {leases(5, maxBatchBytes/2, time.Minute), []int{2, 2, 1}},
		"too long for one":  {leases(2, 2*maxBatchBytes, time.Minute), []int{1, 1}},
		"similar deadlines": {append(leases(3, 70, 9*time.Second), leases(1, 70, 5*time.Second)...), []int{4}},
		"a short TTL waits": {append(leases(3, 70, 9*time.Second), readyLease{&lease{}, 5 * time.Second, 11}), []int{1, 3}},
	} {
		var sizes []int
		for _, batch := range splitIntoBatches(test.ready) {
			sizes = append(sizes, len(batch))
		}
		if !reflect.DeepEqual(sizes, test.sizes) {
			t.Error(name, sizes)
		}
	}
}
