package palisade.client;

import static java.time.Duration.ZERO;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static palisade.client.TestCluster.eventually;

import io.opentelemetry.api.GlobalOpenTelemetry;
import io.opentelemetry.api.trace.Span;
import io.opentelemetry.api.trace.SpanContext;
import io.opentelemetry.context.Scope;
import io.opentelemetry.sdk.OpenTelemetrySdk;
import io.opentelemetry.sdk.testing.exporter.InMemorySpanExporter;
import io.opentelemetry.sdk.trace.SdkTracerProvider;
import io.opentelemetry.sdk.trace.data.SpanData;
import io.opentelemetry.sdk.trace.export.SimpleSpanProcessor;
import java.util.List;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import palisade.client.ScriptedNodes.Answer;
import palisade.client.testing.FakeCluster;

class TracesTest {
    private final InMemorySpanExporter exporter = InMemorySpanExporter.create();
    private final OpenTelemetrySdk sdk = OpenTelemetrySdk.builder()
            .setTracerProvider(SdkTracerProvider.builder().addSpanProcessor(SimpleSpanProcessor.create(exporter)).build()).build();
    private final Span caller = sdk.getTracer("test").spanBuilder("caller").startSpan();
    private final ClassLoader before = Thread.currentThread().getContextClassLoader();
    private Scope scope;

    @BeforeEach
    void startTracing() {
        GlobalOpenTelemetry.set(sdk);
        scope = caller.makeCurrent();
    }

    @AfterEach
    void stopTracing() {
        Thread.currentThread().setContextClassLoader(before);
        scope.close();
        GlobalOpenTelemetry.resetForTest();
    }

    private List<SpanData> ended() {
        return exporter.getFinishedSpanItems();
    }

    private static String traceparent(SpanContext span) {
        return "00-" + span.getTraceId() + "-" + span.getSpanId() + "-01";
    }

    private static String describe(SpanData span) {
        var attributes = span.getAttributes().asMap().entrySet().stream().map(it -> it.getKey() + "=" + it.getValue());
        return (span.getName() + " " + attributes.sorted().toList() + " " + span.getStatus().getStatusCode()).replace("palisade.", "");
    }

    @Test
    void the_current_trace_of_opentelemetry_is_found() {
        assertEquals(traceparent(caller.getSpanContext()), new Traces().current());
        Thread.currentThread().setContextClassLoader(ClassLoader.getPlatformClassLoader());
        assertNull(new Traces().current());
    }

    @Test
    void acquire_makes_spans_for_the_wait_and_the_hold() throws Exception {
        try (var cluster = new FakeCluster()) {
            PalisadeClient client = cluster.client();
            client.lock("a").acquire().close();
            HeldLock lock = client.lock("a").acquire();
            assertThrows(LockHeldException.class, () -> client.lock("a").timeout(ZERO).acquire());
            cluster.lose("a");
            assertThrows(LockLostException.class, lock::close);
        }
        eventually("all spans have ended", () -> ended().size() == 5);
        assertEquals(List.of("wait [fencing_token=1, locks=[a], outcome=acquired] UNSET",
                "hold [fencing_token=1, locks=[a], outcome=released] UNSET",
                "wait [fencing_token=2, locks=[a], outcome=acquired] UNSET",
                "wait [locks=[a], outcome=failed] UNSET",
                "hold [fencing_token=2, locks=[a], outcome=lost] ERROR"),
                ended().stream().map(TracesTest::describe).toList());
        ended().forEach(span -> assertEquals(caller.getSpanContext(), span.getParentSpanContext()));
    }

    @Test
    void acquire_continues_the_span_of_the_wait_unless_it_is_given_a_trace() throws Exception {
        String given = "00-0123456789abcdef0123456789abcdef-0123456789abcdef-01";
        try (var nodes = new ScriptedNodes(1, request -> Answer.of(200, ScriptedNodes.GRANT))) {
            nodes.client().build().lock("a").acquire().close();
            nodes.client().build().lock("a").traceparent(given).acquire().close();
            assertEquals(List.of(traceparent(ended().get(0).getSpanContext()), given),
                    nodes.at("/v1/acquire").stream().map(ScriptedNodes.Request::traceparent).distinct().toList());
        }
    }

    @Test
    void acquire_leaves_opentelemetry_alone_until_the_program_has_set_it_up() throws Exception {
        stopTracing();
        try (var cluster = new FakeCluster()) {
            PalisadeClient client = cluster.client();
            client.lock("a").acquire().close();
            GlobalOpenTelemetry.set(sdk); // Throws if the client has initialized it.
            client.lock("a").acquire().close();
        }
        assertEquals(2, ended().size());
    }
}
