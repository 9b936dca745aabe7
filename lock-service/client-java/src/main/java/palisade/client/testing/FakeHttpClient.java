package palisade.client.testing;

import java.net.Authenticator;
import java.net.CookieHandler;
import java.net.ProxySelector;
import java.net.URI;
import java.net.URLDecoder;
import java.net.http.HttpClient;
import java.net.http.HttpHeaders;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.net.http.HttpResponse.BodyHandler;
import java.net.http.HttpResponse.BodySubscribers;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.Executor;
import java.util.concurrent.Executors;
import java.util.concurrent.Flow;
import javax.net.ssl.SSLContext;
import javax.net.ssl.SSLParameters;
import javax.net.ssl.SSLSession;
import palisade.client.Internals;

/** An HTTP client without sockets, which passes requests to {@link FakeLocks}. */
final class FakeHttpClient extends HttpClient {
    private static final Executor THREADS =
            Executors.newCachedThreadPool(Thread.ofPlatform().name("palisade-fake").daemon().factory());

    private record Response<T>(HttpRequest request, int statusCode, HttpHeaders headers, Version version, T body)
            implements HttpResponse<T>, HttpResponse.ResponseInfo {
        Response(HttpRequest request, int status, T body) {
            this(request, status, HttpHeaders.of(Map.of(), (name, value) -> true), Version.HTTP_1_1, body);
        }

        @Override
        public URI uri() {
            return request.uri();
        }

        @Override
        public Optional<HttpResponse<T>> previousResponse() {
            return Optional.empty();
        }

        @Override
        public Optional<SSLSession> sslSession() {
            return Optional.empty();
        }
    }

    private final FakeLocks locks;

    FakeHttpClient(FakeLocks locks) {
        this.locks = locks;
    }

    @Override
    public <T> HttpResponse<T> send(HttpRequest request, BodyHandler<T> handler) throws InterruptedException {
        long limit = request.headers().firstValueAsLong("palisade-timeout-ms").orElse(0);
        Map<String, Object> answer = locks.answer(request.uri().getPath(), fieldsOf(request), limit);
        int status = answer.containsKey("code") ? 409 : 200;
        HttpResponse.BodySubscriber<T> subscriber = handler.apply(new Response<>(request, status, null));
        HttpRequest.BodyPublishers.ofString(Internals.writeJson(answer)).subscribe(new InLists(subscriber));
        return new Response<>(request, status, subscriber.getBody().toCompletableFuture().join());
    }

    @Override
    public <T> CompletableFuture<HttpResponse<T>> sendAsync(HttpRequest request, BodyHandler<T> handler) {
        return CompletableFuture.supplyAsync(() -> {
            try {
                return send(request, handler);
            } catch (InterruptedException error) {
                throw new CompletionException(error);
            }
        }, THREADS);
    }

    /** Returns the fields of the body, or else those of the query. */
    private static Map<String, Object> fieldsOf(HttpRequest request) {
        if (request.bodyPublisher().isPresent()) {
            var text = BodySubscribers.ofString(StandardCharsets.UTF_8);
            request.bodyPublisher().get().subscribe(new InLists(text));
            return Internals.readJson(text.getBody().toCompletableFuture().join());
        }
        Map<String, Object> fields = new HashMap<>();
        String query = request.uri().getRawQuery();
        for (String field : query == null ? new String[0] : query.split("&")) {
            String[] parts = field.split("=", 2);
            fields.put(parts[0], URLDecoder.decode(parts[1], StandardCharsets.UTF_8));
        }
        return fields;
    }

    /** Lets a subscriber for responses read from a publisher for requests. */
    private record InLists(Flow.Subscriber<List<ByteBuffer>> next) implements Flow.Subscriber<ByteBuffer> {
        @Override
        public void onSubscribe(Flow.Subscription subscription) {
            next.onSubscribe(subscription);
        }

        @Override
        public void onNext(ByteBuffer piece) {
            next.onNext(List.of(piece));
        }

        @Override
        public void onError(Throwable error) {
            next.onError(error);
        }

        @Override
        public void onComplete() {
            next.onComplete();
        }
    }

    @Override
    public <T> CompletableFuture<HttpResponse<T>> sendAsync(HttpRequest request, BodyHandler<T> handler,
            HttpResponse.PushPromiseHandler<T> pushes) {
        return sendAsync(request, handler);
    }

    @Override
    public Redirect followRedirects() {
        return Redirect.NEVER;
    }

    @Override
    public Version version() {
        return Version.HTTP_1_1;
    }

    @Override
    public Optional<CookieHandler> cookieHandler() {
        return Optional.empty();
    }

    @Override
    public Optional<Duration> connectTimeout() {
        return Optional.empty();
    }

    @Override
    public Optional<ProxySelector> proxy() {
        return Optional.empty();
    }

    @Override
    public Optional<Authenticator> authenticator() {
        return Optional.empty();
    }

    @Override
    public Optional<Executor> executor() {
        return Optional.empty();
    }

    @Override
    public SSLContext sslContext() {
        throw new UnsupportedOperationException("the fake has no TLS");
    }

    @Override
    public SSLParameters sslParameters() {
        return new SSLParameters();
    }
}
