package palisade.client;

import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.util.Arrays;
import java.util.List;
import java.util.Locale;
import java.util.stream.IntStream;

/**
 * Finds the current trace and makes spans, if the program uses OpenTelemetry. Uses reflection, so that the client needs
 * no dependency.
 */
final class Traces {
    private static final System.Logger LOG = System.getLogger("palisade.client");

    private final ClassLoader classes = Thread.currentThread().getContextClassLoader();
    /** False if the program does not have OpenTelemetry's API, or a version that does not fit. */
    private volatile boolean isUsable = true;

    Traces() {
        try {
            type("api.trace.Span");
        } catch (ClassNotFoundException | LinkageError notThere) {
            // Without OpenTelemetry, the client sends only the trace contexts that the program passes to it.
            isUsable = false;
        }
    }

    /** Returns the W3C trace context of the current span, or null. */
    String current() {
        return use(() -> {
            Object ids = call("api.trace.Span", call("api.trace.Span", null, "current"), "getSpanContext");
            String type = "api.trace.SpanContext";
            if (!Boolean.TRUE.equals(call(type, ids, "isValid"))) {
                return null;
            }
            return "00-" + call(type, ids, "getTraceId") + "-" + call(type, ids, "getSpanId")
                    + (Boolean.TRUE.equals(call(type, ids, "isSampled")) ? "-01" : "-00");
        });
    }

    /** Returns OpenTelemetry's current {@code Context}, or null if the client must make no spans. */
    Object context() {
        return use(() -> current() != null || isGlobalSet() ? call("context.Context", null, "current") : null);
    }

    /**
     * If the program has not yet called {@code GlobalOpenTelemetry.set}, a call of {@code get} makes that call fail.
     * Older versions cannot be asked. There, only a current span shows that the program has set up its tracing.
     */
    private boolean isGlobalSet() throws ReflectiveOperationException {
        String global = "api.GlobalOpenTelemetry";
        return Arrays.stream(type(global).getMethods()).anyMatch(method -> method.getName().equals("isSet"))
                && Boolean.TRUE.equals(call(global, null, "isSet"));
    }

    /** Starts a span. If {@code parent}, a result of {@link #context}, is null, the span does nothing. */
    Span start(String name, Object parent, List<String> locks) {
        return new Span(parent == null ? null : use(() -> {
            Object tracer = call("api.GlobalOpenTelemetry", null, "getTracer", "palisade");
            Object builder = call("api.trace.Tracer", tracer, "spanBuilder", name);
            call("api.trace.SpanBuilder", builder, "setParent", parent);
            Object key = call("api.common.AttributeKey", null, "stringArrayKey", "palisade.locks");
            call("api.trace.SpanBuilder", builder, "setAttribute", key, locks);
            return call("api.trace.SpanBuilder", builder, "startSpan");
        }));
    }

    /** A span of OpenTelemetry. */
    final class Span {
        private static final String TYPE = "api.trace.Span";

        private final Object span;
        private Object scope;

        private Span(Object span) {
            this.span = span;
        }

        /** Makes this the current span, until the same thread calls {@link #end}. */
        void makeCurrent() {
            scope = span == null ? null : use(() -> call(TYPE, span, "makeCurrent"));
        }

        void end(Observation last) {
            if (span == null) {
                return;
            }
            use(() -> {
                if (scope != null) {
                    call("context.Scope", scope, "close");
                }
                call(TYPE, span, "setAttribute", "palisade.outcome", last.kind().name().toLowerCase(Locale.ROOT));
                if (last.token() != 0) {
                    Object key = call("api.common.AttributeKey", null, "longKey", "palisade.fencing_token");
                    call(TYPE, span, "setAttribute", key, last.token());
                }
                if (last.kind() == Observation.Kind.LOST) {
                    Object status = call("api.trace.StatusCode", null, "valueOf", "ERROR");
                    call(TYPE, span, "setStatus", status, last.error().getMessage());
                }
                return call(TYPE, span, "end");
            });
        }
    }

    private interface Work<T> {
        T run() throws ReflectiveOperationException;
    }

    /** Returns the result of the work, or null. A failure of tracing must not affect a lock. */
    private <T> T use(Work<T> work) {
        try {
            return isUsable ? work.run() : null;
        } catch (InvocationTargetException error) {
            LOG.log(System.Logger.Level.WARNING, "OpenTelemetry has failed", error.getCause());
        } catch (ReflectiveOperationException | LinkageError error) {
            isUsable = false;
            LOG.log(System.Logger.Level.WARNING, "cannot use this version of OpenTelemetry", error);
        }
        return null;
    }

    private Class<?> type(String name) throws ClassNotFoundException {
        return Class.forName("io.opentelemetry." + name, false, classes);
    }

    /** Calls the method of this type that accepts the arguments. {@code object} is null for a static method. */
    private Object call(String type, Object object, String name, Object... arguments)
            throws ReflectiveOperationException {
        for (Method method : type(type).getMethods()) {
            Class<?>[] wanted = method.getParameterTypes();
            if (method.getName().equals(name) && wanted.length == arguments.length
                    && IntStream.range(0, wanted.length).allMatch(at -> wanted[at].isInstance(arguments[at]))) {
                return method.invoke(object, arguments);
            }
        }
        throw new NoSuchMethodException(type + "." + name);
    }
}
