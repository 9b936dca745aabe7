package palisadeotel_test

import (
	"context"
	"fmt"
	"net/http"
	"reflect"
	"strings"
	"sync/atomic"
	"testing"

	"go.opentelemetry.io/otel/attribute"
	sdk "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"go.opentelemetry.io/otel/trace"

	palisade "example.invalid/palisade/lock-service/client-go"
	"example.invalid/palisade/lock-service/client-go/palisadeotel"
	"example.invalid/palisade/lock-service/client-go/palisadetest"
)

// recording notes the traceparent of the last acquire.
type recording struct {
	base        http.RoundTripper
	traceparent string
}

func (r *recording) RoundTrip(request *http.Request) (*http.Response, error) {
	if request.URL.Path == "/v1/acquire" {
		r.traceparent = request.Header.Get("Traceparent")
	}
	return r.base.RoundTrip(request)
}

func traced(t *testing.T, config palisade.Config) (context.Context, *palisade.Client, *tracetest.SpanRecorder) {
	recorder := tracetest.NewSpanRecorder()
	provider := sdk.NewTracerProvider(sdk.WithSpanProcessor(recorder))
	client, err := palisade.New(palisadeotel.WithSpans(config, provider))
	if err != nil {
		t.Fatal(err)
	}
	ctx, _ := provider.Tracer("test").Start(context.Background(), "caller")
	return ctx, client, recorder
}

func TestWithSpansRecordsWaitsAndHolds(t *testing.T) {
	cluster := palisadetest.NewFakeCluster(t)
	config := cluster.Config()
	var observations atomic.Int64
	config.Observer = func(context.Context, palisade.Observation) { observations.Add(1) }
	ctx, client, recorder := traced(t, config)
	cluster.Hold("held")
	for _, name := range []string{"a", "held", "lost"} {
		err := client.WithLock(ctx, name, func(work context.Context, _ *palisade.Lock) error {
			if trace.SpanFromContext(work) != trace.SpanFromContext(ctx) {
				t.Error("the work does not continue the caller's span")
			}
			if name == "lost" {
				cluster.Lose(name)
			}
			return nil
		}, palisade.Wait(0))
		if (err == nil) != (name == "a") {
			t.Fatal(name, err)
		}
	}
	client.Close()

	var got []string
	for _, span := range recorder.Ended() {
		values := make(map[attribute.Key]attribute.Value)
		for _, each := range span.Attributes() {
			values[each.Key] = each.Value
		}
		got = append(got, fmt.Sprintf("%s %v %d %s %v", span.Name(), values["palisade.locks"].AsStringSlice(),
			values["palisade.fencing_token"].AsInt64(), values["palisade.outcome"].AsString(), span.Status().Code))
		if span.Parent().SpanID() != trace.SpanContextFromContext(ctx).SpanID() {
			t.Error(span.Name(), "is not a child of the caller's span")
		}
	}
	want := []string{
		"palisade.wait [a] 2 acquired Unset", "palisade.hold [a] 2 released Unset",
		"palisade.wait [held] 0 failed Unset",
		"palisade.wait [lost] 3 acquired Unset", "palisade.hold [lost] 3 lost Error",
	}
	if !reflect.DeepEqual(got, want) || observations.Load() != 8 {
		t.Errorf("%d observations, and the spans %q", observations.Load(), got)
	}
}

func TestWithSpansContinuesTheWaitUnlessThereIsATraceparent(t *testing.T) {
	for _, headers := range []http.Header{nil, {"Traceparent": {"given"}}} {
		config := palisadetest.NewFakeCluster(t).Config()
		sent := &recording{base: config.HTTPClient.Transport}
		config.HTTPClient, config.Headers = &http.Client{Transport: sent}, headers
		ctx, client, recorder := traced(t, config)
		if _, err := client.Lock(ctx, "a"); err != nil {
			t.Fatal(err)
		}
		want := recorder.Ended()[0].SpanContext().SpanID().String()
		if headers != nil {
			want = "given"
		}
		if !strings.Contains(sent.traceparent, want) {
			t.Errorf("got %q, want %q", sent.traceparent, want)
		}
	}
}
