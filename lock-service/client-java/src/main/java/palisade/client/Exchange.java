package palisade.client;

import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.InputStream;
import java.net.ConnectException;
import java.net.http.HttpClient;
import java.net.http.HttpHeaders;
import java.net.http.HttpRequest;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse;
import java.net.http.HttpResponse.BodyHandler;
import java.net.http.HttpResponse.BodySubscribers;
import java.net.http.HttpResponse.ResponseInfo;
import java.net.http.HttpTimeoutException;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.util.List;
import java.util.Map;
import java.util.OptionalLong;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Flow;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.zip.GZIPInputStream;

/**
 * One HTTP request and its reply. Adds what {@link HttpClient} lacks: a deadline that includes the body, a limit on the
 * body's size, gzip, and the knowledge whether a failed request can have arrived.
 */
final class Exchange {
    static final int MAX_BODY_BYTES = 16 * 1024 * 1024;
    /** Up to this size, a body of unknown length is parsed after each piece. */
    private static final int MAX_EARLY_CHECK_BYTES = 256 * 1024;

    /**
     * @param isExpected false if the body does not belong to the request
     * @param leader what the node says about the leader, or null
     */
    record Reply(int status, Map<String, Object> body, boolean isExpected, String leader) {
        boolean isFromNode() {
            return body.containsKey("code") || body.containsKey("position") || body.containsKey("granted");
        }
    }

    /** Connecting failed, so the request was certainly not sent. */
    static final class NotConnected extends IOException {
        private static final long serialVersionUID = 1;

        NotConnected(Throwable cause) {
            super(cause.getMessage(), cause);
        }
    }

    private final Transport.Request content;
    private final ExecutorService threads;
    private final CompletableFuture<Reply> reply = new CompletableFuture<>();
    /** Decided once: true when the HTTP client asks for the request's body, false if the exchange fails earlier. */
    private final CompletableFuture<Boolean> isBodySent = new CompletableFuture<>();

    Exchange(Transport.Request content, ExecutorService threads) {
        this.content = content;
        this.threads = threads;
    }

    /**
     * Adds the body to the request, sends it, and waits up to {@code limit} milliseconds for the reply. After a
     * timeout, an interrupt or {@link #abort}, the connection is closed. So it is after JSON that belongs to another
     * request.
     */
    Reply send(HttpClient client, HttpRequest.Builder request, long limit, Runnable beginWait)
            throws IOException, InterruptedException {
        String body = content.body();
        if (body != null) {
            request.setHeader("content-type", "application/json").POST(publisher(body));
        }
        Future<?> response = start(client, request.build());
        Throwable failure;
        try {
            long until = BootClock.now() + limit;
            if (content.onQueued() != null && !hasReplyWithin(Math.min(Transport.QUEUED_AFTER, limit))) {
                content.onQueued().run();
                beginWait.run();
            }
            return reply.get(until - BootClock.now(), TimeUnit.MILLISECONDS);
        } catch (InterruptedException error) {
            response.cancel(true);
            throw error;
        } catch (TimeoutException error) {
            failure = new HttpTimeoutException("no response in time");
        } catch (ExecutionException error) {
            failure = error.getCause();
        }
        response.cancel(true);
        // For a POST, the kind of error proves nothing: the HTTP client may have repeated a request that had arrived.
        if (body != null ? isBodySent.complete(false) : isConnectError(failure)) {
            throw new NotConnected(failure);
        }
        throw failure instanceof IOException error ? error : new IOException(failure);
    }

    private boolean hasReplyWithin(long limit) throws ExecutionException, InterruptedException {
        try {
            reply.get(limit, TimeUnit.MILLISECONDS);
            return true;
        } catch (TimeoutException notYet) {
            return false;
        }
    }

    /** Sends the request in the background, because the HTTP client's lookup in DNS ignores timeouts and interrupts. */
    private Future<?> start(HttpClient client, HttpRequest request) {
        BodyHandler<Void> handler = head -> BodySubscribers.fromSubscriber(new Body(head));
        try {
            // Not sendAsync, which reports errors through the JVM's common pool. That pool may be busy.
            return threads.submit(() -> {
                try {
                    end(client.send(request, handler), null);
                } catch (IOException | InterruptedException | RuntimeException error) {
                    end(null, error);
                }
            });
        } catch (OutOfMemoryError noThread) {
            // The reply does not need the common pool. At worst, an error is reported as a timeout.
            CompletableFuture<HttpResponse<Void>> response = client.sendAsync(request, handler);
            response.whenComplete(this::end);
            return response;
        }
    }

    private void end(HttpResponse<Void> response, Throwable error) {
        if (error != null) {
            reply.completeExceptionally(error);
        } else {
            // The subscriber has completed the reply, unless this is a proxy's demand for a password.
            reply.complete(new Reply(response.statusCode(), Map.of(), false, null));
        }
    }

    /** Makes {@link #send} fail, from another thread. */
    void abort() {
        reply.completeExceptionally(new HttpTimeoutException("no response in time"));
    }

    private static boolean isConnectError(Throwable error) {
        return error instanceof ConnectException || error.getCause() instanceof ConnectException;
    }

    /** Parses a body. The result is empty for a gateway's error: it may have a code, but a node always sends more. */
    static Map<String, Object> readBody(String text) {
        Map<String, Object> body = Json.readObject(text);
        boolean isComplete = body.get("outcome") instanceof String && body.get("retryable") instanceof Boolean;
        return body.containsKey("code") && !isComplete ? Map.of() : body;
    }

    static String leaderOf(HttpHeaders headers) {
        return headers.firstValue(LeaderSearch.HEADER).orElse(null);
    }

    /** Unpacks the body if a proxy has compressed it. */
    static InputStream unpacked(HttpHeaders headers, InputStream body) throws IOException {
        String encoding = headers.firstValue("content-encoding").orElse("");
        return encoding.equalsIgnoreCase("gzip") || encoding.equalsIgnoreCase("x-gzip") ? new GZIPInputStream(body) : body;
    }

    /** Publishes the request's body, unless {@link #send} has already reported that it was not sent. */
    private HttpRequest.BodyPublisher publisher(String body) {
        HttpRequest.BodyPublisher text = BodyPublishers.ofString(body);
        return BodyPublishers.fromPublisher(subscriber -> {
            isBodySent.complete(true);
            (isBodySent.join() ? text : BodyPublishers.noBody()).subscribe(subscriber);
        }, text.contentLength());
    }

    /** Collects the response's body. Cancelling its subscription closes the connection. */
    private final class Body implements Flow.Subscriber<List<ByteBuffer>> {
        private final ResponseInfo head;
        private final ByteArrayOutputStream bytes = new ByteArrayOutputStream();
        private Flow.Subscription subscription;
        /** What the bytes so far mean, or null if they have not been parsed. */
        private Reply parsed;

        Body(ResponseInfo head) {
            this.head = head;
        }

        @Override
        public void onSubscribe(Flow.Subscription pieces) {
            subscription = pieces;
            pieces.request(Long.MAX_VALUE);
        }

        @Override
        public void onNext(List<ByteBuffer> pieces) {
            for (ByteBuffer piece : pieces) {
                byte[] copy = new byte[piece.remaining()];
                piece.get(copy);
                bytes.writeBytes(copy);
            }
            parsed = null;
            if (bytes.size() > MAX_BODY_BYTES) {
                onError(new IOException("the response is too long"));
                subscription.cancel();
            } else if (mayBeComplete()) {
                closeIfForeign();
            }
        }

        private boolean mayBeComplete() {
            OptionalLong length = head.headers().firstValueAsLong("content-length");
            return length.isPresent() ? bytes.size() >= length.getAsLong() : bytes.size() <= MAX_EARLY_CHECK_BYTES;
        }

        /** This cannot wait for {@link #onComplete}, because the connection is back in the pool by then. */
        private void closeIfForeign() {
            try {
                parsed = parse();
                if (!parsed.body().isEmpty() && !parsed.isExpected()) {
                    reply.complete(parsed);
                    subscription.cancel();
                }
            } catch (IOException incomplete) {
                // If the body is damaged, onComplete reports it.
            }
        }

        @Override
        public void onError(Throwable error) {
            reply.completeExceptionally(error);
        }

        @Override
        public void onComplete() {
            try {
                reply.complete(parsed != null ? parsed : parse());
            } catch (IOException error) {
                onError(error);
            }
        }

        private Reply parse() throws IOException {
            try (InputStream stream = unpacked(head.headers(), new ByteArrayInputStream(bytes.toByteArray()))) {
                byte[] text = stream.readNBytes(MAX_BODY_BYTES + 1);
                if (text.length > MAX_BODY_BYTES) {
                    throw new IOException("the response is too long");
                }
                Map<String, Object> body = readBody(new String(text, StandardCharsets.UTF_8));
                return new Reply(head.statusCode(), body, content.belongs().test(body), leaderOf(head.headers()));
            }
        }
    }
}
