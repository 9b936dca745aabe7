// Package metrics counts waits, holds and losses. An HTTP server shows the numbers at /debug/vars.
package metrics

import (
	"context"
	"expvar"

	palisade "example.invalid/palisade/lock-service/client-go"
)

var (
	counts  = expvar.NewMap("lock_events")
	seconds = expvar.NewMap("lock_seconds")
)

// NewClient returns a client whose locks are counted.
func NewClient(config palisade.Config) (*palisade.Client, error) {
	config.Observer = func(_ context.Context, o palisade.Observation) {
		counts.Add(string(o.Kind), 1)
		seconds.AddFloat(string(o.Kind), o.Duration.Seconds())
	}
	return palisade.New(config)
}
