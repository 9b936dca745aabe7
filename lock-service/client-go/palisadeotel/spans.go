// Package palisadeotel gives the waits and holds of a client OpenTelemetry spans. It is a module of its own, so that
// the client has no dependencies.
//
//	client, err := palisade.New(palisadeotel.WithSpans(config, otel.GetTracerProvider()))
package palisadeotel

import (
	"context"
	"errors"
	"net/http"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"

	palisade "example.invalid/palisade/lock-service/client-go"
)

// WithSpans returns config with the spans palisade.wait and palisade.hold. Both are children of the span in the context
// that you pass to Lock. The requests of a wait continue its trace on the nodes. The Observer, WaitContext and
// Transport that config already has keep working.
func WithSpans(config palisade.Config, provider trace.TracerProvider) palisade.Config {
	tracer := provider.Tracer("palisadeotel")
	given := config
	config.WaitContext = func(ctx context.Context) context.Context {
		if given.WaitContext != nil {
			ctx = given.WaitContext(ctx)
		}
		waiting, span := tracer.Start(ctx, "palisade.wait")
		return context.WithValue(waiting, spansKey{}, &spans{tracer: tracer, caller: ctx, running: span})
	}
	config.Observer = func(ctx context.Context, observation palisade.Observation) {
		if s, found := ctx.Value(spansKey{}).(*spans); found {
			s.record(observation)
		}
		if given.Observer != nil {
			given.Observer(ctx, observation)
		}
	}
	config.Transport = func(base http.RoundTripper) http.RoundTripper {
		if given.Transport != nil {
			return given.Transport(propagator{base})
		}
		return propagator{base}
	}
	return config
}

type spansKey struct{}

// spans belongs to one call of Lock. The client reports on one call in order, so it needs no mutex.
type spans struct {
	tracer trace.Tracer
	caller context.Context
	// The span of the wait, and later that of the hold.
	running trace.Span
}

func (s *spans) record(o palisade.Observation) {
	if o.Kind == palisade.Waiting {
		return
	}
	s.running.SetAttributes(
		attribute.StringSlice("palisade.locks", o.Locks),
		attribute.String("palisade.outcome", string(o.Kind)),
	)
	if o.Kind != palisade.Failed {
		s.running.SetAttributes(attribute.Int64("palisade.fencing_token", o.Token))
	}
	// It is no defect if a lock is held, or if the program ends its wait.
	if o.Err != nil && !errors.Is(o.Err, palisade.ErrHeld) && !errors.Is(o.Err, context.Canceled) {
		s.running.SetStatus(codes.Error, o.Err.Error())
	}
	s.running.End(trace.WithTimestamp(o.Time))
	if o.Kind == palisade.Acquired {
		_, s.running = s.tracer.Start(s.caller, "palisade.hold", trace.WithTimestamp(o.Time))
	}
}

// propagator adds the header traceparent to the requests of a wait, unless they have one.
type propagator struct{ base http.RoundTripper }

func (p propagator) RoundTrip(r *http.Request) (*http.Response, error) {
	if ctx := r.Context(); ctx.Value(spansKey{}) != nil && r.Header.Get("Traceparent") == "" {
		r = r.Clone(ctx)
		propagation.TraceContext{}.Inject(ctx, propagation.HeaderCarrier(r.Header))
	}
	return p.base.RoundTrip(r)
}
