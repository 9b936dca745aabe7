package palisade.client;

import java.lang.reflect.Method;

/**
 * Finds the current trace if the program uses OpenTelemetry. Uses reflection, so that the client needs no dependency.
 */
final class Traces {
    /** The method {@code Span.current()}, or null if the program does not have OpenTelemetry's API. */
    private final Method currentSpan;

    Traces() {
        Method found = null;
        try {
            ClassLoader classes = Thread.currentThread().getContextClassLoader();
            found = Class.forName("io.opentelemetry.api.trace.Span", false, classes).getMethod("current");
        } catch (ReflectiveOperationException | LinkageError notThere) {
            // Without OpenTelemetry, the client sends only the trace contexts that the program passes to it.
        }
        currentSpan = found;
    }

    /** Returns the W3C trace context of the current span, or null. */
    String current() {
        if (currentSpan == null) {
            return null;
        }
        try {
            Object context = get(currentSpan.getDeclaringClass(), "getSpanContext", currentSpan.invoke(null));
            Class<?> type = Class.forName("io.opentelemetry.api.trace.SpanContext", false, currentSpan.getDeclaringClass().getClassLoader());
            if (!Boolean.TRUE.equals(get(type, "isValid", context))) {
                return null;
            }
            return "00-" + get(type, "getTraceId", context) + "-" + get(type, "getSpanId", context)
                    + (Boolean.TRUE.equals(get(type, "isSampled", context)) ? "-01" : "-00");
        } catch (ReflectiveOperationException anotherVersion) {
            return null;
        }
    }

    private static Object get(Class<?> type, String method, Object object) throws ReflectiveOperationException {
        return type.getMethod(method).invoke(object);
    }
}
