package palisade.client;

import static palisade.client.BootClock.now;

import java.io.IOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.util.Map;
import java.util.concurrent.Future;
import java.util.function.Predicate;
import java.util.function.Supplier;
import javax.net.ssl.SSLContext;
import palisade.client.Routes.Route;

/** Sends a request to one node, and aborts it at its time limit. {@link Call} does the retries. */
final class Transport {
    /**
     * A POST, or a GET if {@code body} is null.
     *
     * @param isWait whether the request may wait for a lock. Such a request fails as soon as a health check fails.
     * @param belongs whether the body of a response belongs to this request
     * @param onQueued is null unless this is the first request of a wait. Another thread runs it after
     *     {@link #QUEUED_AFTER} without a response. From then on, the request fails if a health check fails.
     */
    record Request(String path, Map<String, String> headers, String body, boolean isWait,
            Predicate<Map<String, Object>> belongs, Runnable onQueued) {
        Request(String path, Map<String, String> headers, String body, boolean isWait, Predicate<Map<String, Object>> belongs) {
            this(path, headers, body, isWait, belongs, null);
        }
    }

    /** After this many milliseconds without a response, the client assumes that an acquire waits in a queue. */
    static final long QUEUED_AFTER = 100;
    static final Request HEALTH_CHECK = new Request("/healthz", Map.of(), null, false, body -> true);
    /** In milliseconds. */
    private static final long PROXY_CHECK_TIMEOUT = 4_000;

    final Routes routes;
    final IdleConnections idle;
    private final Threads threads;
    private final HttpOptions options;
    /** The program's own HTTP client, or null. */
    private final HttpClient givenClient;
    private final SocketExchange.Network network;

    Transport(PalisadeClient.Builder builder, Settings settings, HostNames names, Threads threads) {
        this.threads = threads;
        options = HttpOptions.of(builder, settings.token() != null || settings.tokenFile() != null);
        routes = new Routes(builder, options.proxy(), settings.nodes(), names, threads.healthChecks, this::passesHealthCheck);
        givenClient = builder.httpClient;
        Supplier<SSLContext> tls = givenClient == null ? Tls.contexts(builder, settings, threads) : null;
        idle = new IdleConnections(threads, tls);
        network = new SocketExchange.Network(options, routes, tls, idle);
    }

    /** Sends the request, and waits up to {@code limit} milliseconds for the reply. */
    Exchange.Reply send(Node node, Request request, long limit) throws IOException, InterruptedException {
        if (Thread.interrupted()) {
            throw new InterruptedException();
        }
        long until = now() + limit;
        Route route = routes.to(node, limit);
        try {
            Exchange.Reply reply = send(route, request, until - now());
            if (!reply.isFromNode(request)) {
                routes.checkProxy(node);
            }
            return reply;
        } catch (IOException error) {
            routes.checkProxy(node);
            throw error;
        }
    }

    private Exchange.Reply send(Route route, Request request, long limit) throws IOException, InterruptedException {
        Exchange exchange = givenClient == null ? new SocketExchange(network, route, request, limit)
                : new HttpClientExchange(givenClient, prepare(route, request), request, threads.onDemand);
        try (var alarms = new Alarms(route.node(), request, exchange, limit)) {
            return exchange.send(alarms::onSent);
        }
    }

    /** What other threads do to an exchange until it has ended. */
    private final class Alarms implements AutoCloseable {
        private final Node node;
        private final Request request;
        private final Exchange exchange;
        private final Future<?> deadline;
        private Future<?> queued;
        private boolean hasEnded;

        Alarms(Node node, Request request, Exchange exchange, long limit) throws Exchange.NotConnected {
            this.node = node;
            this.request = request;
            this.exchange = exchange;
            try {
                deadline = threads.after(limit, exchange::abort);
            } catch (OutOfMemoryError noThread) {
                throw new Exchange.NotConnected(noThread);
            }
            if (request.isWait()) {
                node.beginWait(exchange);
            }
        }

        /** Counts only from now, or a burst of slow TLS handshakes would begin ever more of them. */
        void onSent() {
            if (request.onQueued() != null) {
                queued = threads.after(QUEUED_AFTER, this::onQueued);
            }
        }

        private synchronized void onQueued() {
            if (!hasEnded) {
                request.onQueued().run();
                node.beginWait(exchange);
            }
        }

        @Override
        public synchronized void close() {
            hasEnded = true;
            deadline.cancel(false);
            if (queued != null) {
                queued.cancel(false);
            }
            node.endWait(exchange);
        }
    }

    private boolean passesHealthCheck(Route route) throws InterruptedException {
        try {
            return send(route, HEALTH_CHECK, PROXY_CHECK_TIMEOUT).status() == 200;
        } catch (IOException error) {
            return false;
        }
    }

    /** Prepares a GET whose response is a stream. */
    EventStream open(Node node, String path, Map<String, String> headers) throws IOException, InterruptedException {
        Route route = routes.to(node, Call.ATTEMPT_TIMEOUT);
        Request request = new Request(path, headers, null, false, body -> true);
        return new EventStream(givenClient == null ? new SocketExchange(network, route, request, Call.ATTEMPT_TIMEOUT)
                : new HttpClientStream(givenClient, prepare(route, request).build(), threads.onDemand));
    }

    private HttpRequest.Builder prepare(Route route, Request request) {
        HttpRequest.Builder prepared = HttpRequest.newBuilder(URI.create(route.node().url + options.pathPrefix() + request.path()))
                .version(HttpClient.Version.HTTP_1_1);
        options.headersOf(request).forEach(prepared::setHeader);
        return prepared;
    }
}
