package palisade.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;

import java.net.URL;
import java.net.URLClassLoader;
import java.nio.file.Files;
import java.nio.file.Path;
import javax.tools.ToolProvider;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

class TracesTest {
    /** The part of OpenTelemetry's API that the client uses. */
    private static final String API = """
            package io.opentelemetry.api.trace;
            public interface Span {
                static Span current() { return () -> new SpanContext() {
                    public boolean isValid() { return true; }
                    public boolean isSampled() { return true; }
                    public String getTraceId() { return "0123456789abcdef0123456789abcdef"; }
                    public String getSpanId() { return "0123456789abcdef"; }
                }; }
                SpanContext getSpanContext();
            }
            """;
    private static final String CONTEXT = """
            package io.opentelemetry.api.trace;
            public interface SpanContext { boolean isValid(); boolean isSampled(); String getTraceId(); String getSpanId(); }
            """;

    @Test
    void the_current_trace_of_opentelemetry_is_found(@TempDir Path folder) throws Exception {
        assertNull(new Traces().current());
        String span = Files.writeString(folder.resolve("Span.java"), API).toString();
        String context = Files.writeString(folder.resolve("SpanContext.java"), CONTEXT).toString();
        assertEquals(0, ToolProvider.getSystemJavaCompiler().run(null, null, null, "-d", folder.toString(), span, context));
        ClassLoader before = Thread.currentThread().getContextClassLoader();
        try (var classes = new URLClassLoader(new URL[] {folder.toUri().toURL()})) {
            Thread.currentThread().setContextClassLoader(classes);
            assertEquals("00-0123456789abcdef0123456789abcdef-0123456789abcdef-01", new Traces().current());
        } finally {
            Thread.currentThread().setContextClassLoader(before);
        }
    }
}
