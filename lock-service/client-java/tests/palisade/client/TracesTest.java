package palisade.client;

import static java.time.Duration.ZERO;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static palisade.client.TestCluster.eventually;

import java.net.URL;
import java.net.URLClassLoader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import javax.tools.ToolProvider;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import palisade.client.ScriptedNodes.Answer;
import palisade.client.testing.FakeCluster;

/** Tests with a stand-in for OpenTelemetry, because Debian has no package of it. */
class TracesTest {
    /** The part of the API that the client uses. A span's id is its name. A line without an indent starts a file. */
    private static final String API = """
            context.Scope: interface Scope { void close(); }
            context.Context: record Context(Span span) {
                public static Context current() { return new Context(Span.current()); } }
            api.common.AttributeKey: record AttributeKey(String name) {
                public static AttributeKey longKey(String name) { return new AttributeKey(name); }
                public static AttributeKey stringArrayKey(String name) { return new AttributeKey(name); } }
            api.GlobalOpenTelemetry: class GlobalOpenTelemetry {
                public static Tracer getTracer(String name) { return new Tracer(); } }
            api.trace.StatusCode: enum StatusCode { ERROR }
            api.trace.Tracer: class Tracer {
                public SpanBuilder spanBuilder(String name) { return new SpanBuilder(new Span(name)); } }
            api.trace.SpanBuilder: record SpanBuilder(Span startSpan) {
                public void setParent(Context parent) { startSpan.text += " in " + parent.span().name; }
                public void setAttribute(AttributeKey key, Object value) { startSpan.setAttribute(key, value); } }
            api.trace.SpanContext: record SpanContext(boolean isValid, boolean isSampled, String getTraceId,
                String getSpanId) {}
            api.trace.Span: class Span {
                public static final java.util.List<String> ENDED = new java.util.concurrent.CopyOnWriteArrayList<>();
                public static Span now = new Span("caller");
                String name, text;
                Span(String name) { this.name = text = name; }
                public static Span current() { return now; }
                public SpanContext getSpanContext() { return new SpanContext(!name.isEmpty(), true, "trace", name); }
                public Scope makeCurrent() { Span before = now; now = this; return () -> now = before; }
                public static void leave() { now = new Span(""); }
                public void setAttribute(String key, String value) { text += " " + key + "=" + value; }
                public void setAttribute(AttributeKey key, Object value) { setAttribute(key.name(), "" + value); }
                public void setStatus(StatusCode code, String text) { this.text += " " + code; }
                public void end() { ENDED.add(text); } }
            """;

    @TempDir
    static Path folder;
    private final ClassLoader before = Thread.currentThread().getContextClassLoader();
    private URLClassLoader classes;
    private Class<?> spans;

    @BeforeAll
    static void compile() throws Exception {
        List<String> arguments = new ArrayList<>(List.of("-d", folder.toString()));
        for (Matcher file = Pattern.compile("(?m)^([\\w.]+)\\.(\\w+): (.*(\n .*)*)").matcher(API); file.find(); ) {
            String source = "package io.opentelemetry." + file.group(1) + "; import io.opentelemetry.context.*;"
                    + " import io.opentelemetry.api.common.*; import io.opentelemetry.api.trace.*; public "
                    + file.group(3);
            arguments.add(Files.writeString(folder.resolve(file.group(2) + ".java"), source).toString());
        }
        assertEquals(0, ToolProvider.getSystemJavaCompiler().run(null, null, null, arguments.toArray(String[]::new)));
    }

    @BeforeEach
    void load() throws Exception {
        classes = new URLClassLoader(new URL[] {folder.toUri().toURL()});
        spans = classes.loadClass("io.opentelemetry.api.trace.Span");
        Thread.currentThread().setContextClassLoader(classes);
    }

    @AfterEach
    void unload() throws Exception {
        Thread.currentThread().setContextClassLoader(before);
        classes.close();
    }

    private List<?> ended() throws Exception {
        return (List<?>) spans.getField("ENDED").get(null);
    }

    @Test
    void the_current_trace_of_opentelemetry_is_found() {
        assertEquals("00-trace-caller-01", new Traces().current());
        Thread.currentThread().setContextClassLoader(before);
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
        assertEquals(List.of("wait in caller locks=[a] outcome=acquired fencing_token=1",
                "hold in caller locks=[a] outcome=released fencing_token=1",
                "wait in caller locks=[a] outcome=acquired fencing_token=2",
                "wait in caller locks=[a] outcome=failed",
                "hold in caller locks=[a] outcome=lost fencing_token=2 ERROR").toString(),
                ended().toString().replace("palisade.", ""));
    }

    @Test
    void acquire_continues_the_span_of_the_wait_unless_it_is_given_a_trace() throws Exception {
        String given = "00-0123456789abcdef0123456789abcdef-0123456789abcdef-01";
        try (var nodes = new ScriptedNodes(1, request -> Answer.of(200, ScriptedNodes.GRANT))) {
            nodes.client().build().lock("a").acquire().close();
            nodes.client().build().lock("a").traceparent(given).acquire().close();
            assertEquals(List.of("00-trace-palisade.wait-01", given),
                    nodes.at("/v1/acquire").stream().map(ScriptedNodes.Request::traceparent).distinct().toList());
        }
    }

    @Test
    void acquire_leaves_opentelemetry_alone_until_the_program_has_set_it_up() throws Exception {
        spans.getMethod("leave").invoke(null);
        try (var cluster = new FakeCluster()) {
            cluster.client().lock("a").acquire().close();
        }
        assertEquals(List.of(), ended());
    }
}
