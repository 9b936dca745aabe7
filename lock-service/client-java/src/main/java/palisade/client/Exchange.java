package palisade.client;

import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.io.InputStream;
import java.net.SocketTimeoutException;
import java.nio.charset.StandardCharsets;
import java.util.Map;
import java.util.function.UnaryOperator;
import java.util.zip.GZIPInputStream;

/** One HTTP request and its reply. It has no time limit of its own: {@link Transport} aborts it. */
interface Exchange {
    int MAX_BODY_BYTES = 16 * 1024 * 1024;
    /** A node repeats this header of a request in its response, unless it is of 0.8.0. */
    String NONCE_HEADER = "palisade-nonce";

    /**
     * @param isExpected false if the body or the nonce does not belong to the request
     * @param leader what the node says about the leader, or null
     */
    record Reply(int status, Map<String, Object> body, boolean isExpected, String leader) {
        /** {@code headers} returns the value of a header, or null. */
        static Reply parse(Transport.Request request, int status, UnaryOperator<String> headers, byte[] bytes) throws IOException {
            try (InputStream stream = unpacked(headers, new ByteArrayInputStream(bytes))) {
                Map<String, Object> body = readBody(new String(readLimited(stream), StandardCharsets.UTF_8));
                String nonce = headers.apply(NONCE_HEADER);
                boolean isForeign = nonce != null && !nonce.equals(request.headers().get(NONCE_HEADER));
                return new Reply(status, body, !isForeign && request.belongs().test(body), headers.apply(LeaderSearch.HEADER));
            }
        }

        /** Whether a node has sent this reply to {@code request}, rather than a proxy or another server. */
        boolean isFromNode(Transport.Request request) {
            // A node's answer to a health check has no fields that a proxy's error page would lack.
            return body.containsKey("code") || body.containsKey("position") || body.containsKey("granted")
                    || status == 200 && request.path().equals(Transport.HEALTH_CHECK.path());
        }
    }

    /** Connecting failed, so the request was certainly not sent. */
    final class NotConnected extends IOException {
        private static final long serialVersionUID = 1;

        NotConnected(Throwable cause) {
            super(cause.getMessage(), cause);
        }
    }

    /**
     * Sends the request, runs {@code onSent}, and waits for the reply. After an interrupt or {@link #abort}, the connection is
     * closed. So it is after JSON that belongs to another request.
     */
    Reply send(Runnable onSent) throws IOException, InterruptedException;

    /** Makes the exchange fail with {@link #timeout}, from another thread. Does not block. */
    void abort();

    static IOException timeout() {
        return new SocketTimeoutException("no response in time");
    }

    static byte[] readLimited(InputStream stream) throws IOException {
        byte[] bytes = stream.readNBytes(MAX_BODY_BYTES + 1);
        if (bytes.length > MAX_BODY_BYTES) {
            throw new IOException("the response is too long");
        }
        return bytes;
    }

    /** Parses a body. The result is empty for a gateway's error: it may have a code, but a node always sends more. */
    static Map<String, Object> readBody(String text) {
        Map<String, Object> body = Json.readObject(text);
        boolean isComplete = body.get("outcome") instanceof String && body.get("retryable") instanceof Boolean;
        return body.containsKey("code") && !isComplete ? Map.of() : body;
    }

    /** Unpacks the body if a proxy has compressed it. */
    static InputStream unpacked(UnaryOperator<String> headers, InputStream body) throws IOException {
        String encoding = headers.apply("content-encoding");
        return "gzip".equalsIgnoreCase(encoding) || "x-gzip".equalsIgnoreCase(encoding) ? new GZIPInputStream(body) : body;
    }
}
