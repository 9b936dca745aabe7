package palisade.client;

import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.net.ConnectException;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse;
import java.net.http.HttpResponse.BodyHandler;
import java.net.http.HttpResponse.BodySubscribers;
import java.net.http.HttpResponse.ResponseInfo;
import java.nio.ByteBuffer;
import java.util.List;
import java.util.Map;
import java.util.OptionalLong;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Flow;
import java.util.concurrent.Future;
import java.util.function.UnaryOperator;

/**
 * A request with the program's own {@link HttpClient}. Adds what that class lacks: a limit on the body's size, and the
 * knowledge whether a failed request can have arrived.
 */
final class HttpClientExchange implements Exchange {
    /** Up to this size, a body of unknown length is parsed after each piece. */
    private static final int MAX_EARLY_CHECK_BYTES = 256 * 1024;

    private final HttpClient client;
    private final HttpRequest.Builder request;
    private final Transport.Request content;
    private final ExecutorService threads;
    private final CompletableFuture<Reply> reply = new CompletableFuture<>();
    /** Decided once: true when the HTTP client asks for the request's body, false if the exchange fails earlier. */
    private final CompletableFuture<Boolean> isBodySent = new CompletableFuture<>();

    HttpClientExchange(HttpClient client, HttpRequest.Builder request, Transport.Request content, ExecutorService threads) {
        this.client = client;
        this.request = request;
        this.content = content;
        this.threads = threads;
    }

    @Override
    public Reply send(Runnable onSent) throws IOException, InterruptedException {
        String body = content.body();
        if (body != null) {
            request.POST(publisher(body));
        }
        Future<?> response = start(request.build());
        Throwable failure;
        try {
            onSent.run();
            return reply.get();
        } catch (InterruptedException error) {
            response.cancel(true);
            throw error;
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

    /** Sends the request in the background, because the HTTP client's lookup in DNS ignores timeouts and interrupts. */
    private Future<?> start(HttpRequest request) {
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

    @Override
    public void abort() {
        reply.completeExceptionally(Exchange.timeout());
    }

    private static boolean isConnectError(Throwable error) {
        return error instanceof ConnectException || error.getCause() instanceof ConnectException;
    }

    static UnaryOperator<String> headersOf(ResponseInfo head) {
        return name -> head.headers().firstValue(name).orElse(null);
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
            return Reply.parse(content, head.statusCode(), headersOf(head), bytes.toByteArray());
        }
    }
}
