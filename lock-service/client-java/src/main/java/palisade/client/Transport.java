package palisade.client;

import static palisade.client.BootClock.now;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.nio.channels.UnresolvedAddressException;
import java.util.Iterator;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Predicate;
import java.util.function.Supplier;
import javax.net.ssl.SSLContext;
import palisade.client.OwnClient.Loan;
import palisade.client.Routes.Route;

/** Sends a request to one node, with the JDK's HTTP client. {@link Call} does the retries. */
final class Transport {
    /**
     * A POST, or a GET if {@code body} is null.
     *
     * @param isWait whether the request may wait for a lock. Such a request fails as soon as a health check fails.
     * @param belongs whether the body of a response belongs to this request
     * @param onQueued is null unless this is the first request of a wait. The sending thread runs it after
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
    /** After how many milliseconds an unused HTTP client is closed. By then, the JDK has closed its connections. */
    volatile long maxIdleTime = 30_000;
    /** Whether unused HTTP clients stay open. */
    private volatile boolean isReserved;
    private final Threads threads;
    private final HttpOptions options;
    /** The program's own HTTP client, or null. */
    private final HttpClient givenClient;
    private final Supplier<SSLContext> tls;
    private final Map<OwnClient.Key, OwnClient> clients = new ConcurrentHashMap<>();

    Transport(PalisadeClient.Builder builder, Settings settings, HostNames names, Threads threads) {
        this.threads = threads;
        options = HttpOptions.of(builder, settings.token() != null || settings.tokenFile() != null);
        routes = new Routes(builder, options.proxy(), settings.nodes(), names, threads.healthChecks, this::passesHealthCheck);
        givenClient = builder.httpClient;
        tls = givenClient == null ? Tls.contexts(builder, settings) : null;
        // A new JVM needs long for its first HTTP client. That time must not count against a request.
        try {
            borrow(new Route(settings.nodes().get(0), options.proxy(), null)).close();
        } catch (IOException error) {
            throw new UncheckedIOException("cannot create an HTTP client", error);
        }
    }

    /** Opens the HTTP clients for these nodes, and keeps them until {@link #endReserve}, because each needs a thread. */
    void reserve(List<Node> nodes) throws IOException {
        isReserved = true;
        if (givenClient != null) {
            return;
        }
        own(new OwnClient.Key(options.proxy(), null)).borrow().close();
        for (Node node : nodes) {
            if (options.proxy() == null && node.isTls && !node.isAddress) {
                own(new OwnClient.Key(null, node.host)).borrow().close(); // For the time when DNS fails.
            }
        }
    }

    void endReserve() {
        isReserved = false;
    }

    /** Sends the request, and waits up to {@code limit} milliseconds for the reply. */
    Exchange.Reply send(Node node, Request request, long limit) throws IOException, InterruptedException {
        if (Thread.interrupted()) {
            throw new InterruptedException();
        }
        long until = now() + limit;
        for (Iterator<Route> remaining = routes.to(node, limit).iterator(); ; ) {
            Route route = remaining.next();
            Exchange exchange = new Exchange(request, threads.onDemand);
            Loan loan = borrow(route);
            HttpClient client = loan.client();
            try (loan) {
                if (request.isWait()) {
                    node.beginWait(exchange);
                }
                HttpRequest.Builder prepared = prepare(route, request.path(), request.headers());
                Exchange.Reply reply = exchange.send(client, prepared, until - now(), () -> node.beginWait(exchange));
                recordAnswer(route, client);
                // A node's answer to a health check has no fields that a proxy's error page would lack.
                if (!reply.isFromNode() && !(request.path().equals("/healthz") && reply.status() == 200)) {
                    routes.recordFailure(route, false);
                }
                return reply;
            } catch (IOException error) {
                routes.recordFailure(route, error instanceof Exchange.NotConnected);
                // Proxies often cut waits. If more is wrong, the health checks notice it.
                if (!request.isWait()) {
                    recordFailure(route, client);
                }
                if (error instanceof Exchange.NotConnected
                        && Call.causeOf(error) instanceof UnresolvedAddressException) {
                    // DNS has failed since the last lookup.
                    remaining = routes.withoutDns(route, until - now()).iterator();
                }
                if (!(error instanceof Exchange.NotConnected) || !remaining.hasNext() || now() >= until) {
                    throw error;
                }
            } finally {
                node.endWait(exchange);
            }
        }
    }

    /** Returns what the node's health check says about the leader, or null. A failure drops no other connections. */
    String askForLeader(Node node, long limit) throws IOException, InterruptedException {
        long until = now() + limit;
        for (Route route : routes.to(node, limit)) {
            try (Loan loan = borrow(route)) {
                HttpRequest.Builder check = prepare(route, HEALTH_CHECK.path(), Map.of());
                Exchange.Reply reply = new Exchange(HEALTH_CHECK, threads.onDemand).send(loan.client(), check, until - now(), null);
                recordAnswer(route, loan.client());
                return reply.leader();
            } catch (Exchange.NotConnected error) {
                // The node may listen at its next address.
            }
        }
        return null;
    }

    private boolean passesHealthCheck(Route route) throws InterruptedException {
        Exchange exchange = new Exchange(HEALTH_CHECK, threads.onDemand);
        HttpClient client = null;
        try (Loan loan = borrow(route)) {
            client = loan.client();
            return exchange.send(client, prepare(route, "/healthz", Map.of()), PROXY_CHECK_TIMEOUT, null).status() == 200;
        } catch (IOException error) {
            recordFailure(route, client);
            return false;
        }
    }

    /** Sends a GET whose response is a stream. The caller must call {@link #recordFirstRead}. */
    EventStream open(Route route, String path, Map<String, String> headers) {
        return new EventStream(() -> borrow(route), prepare(route, path, headers).build(), threads.onDemand);
    }

    void recordFirstRead(Route route, EventStream stream, boolean isFromNode) {
        if (isFromNode) {
            recordAnswer(route, stream.client);
        } else {
            routes.recordFailure(route, true);
            recordFailure(route, stream.client);
        }
    }

    private void recordAnswer(Route route, HttpClient client) {
        if (givenClient == null) {
            own(route).recordAnswer(client, route.origin());
        }
    }

    private void recordFailure(Route route, HttpClient client) {
        if (givenClient == null) {
            own(route).recordFailure(client, route.origin());
        }
    }

    private HttpRequest.Builder prepare(Route route, String path, Map<String, String> headers) {
        HttpRequest.Builder request = HttpRequest.newBuilder(URI.create(route.origin() + options.pathPrefix() + path))
                .version(HttpClient.Version.HTTP_1_1);
        options.headers().forEach(request::setHeader);
        headers.forEach(request::setHeader);
        return request;
    }

    Loan borrow(Route route) throws Exchange.NotConnected {
        return givenClient != null ? new Loan(givenClient, () -> {}) : own(route).borrow();
    }

    private OwnClient own(Route route) {
        String tlsName = route.address() != null && route.node().isTls ? route.node().host : null;
        return own(new OwnClient.Key(route.proxy(), tlsName));
    }

    private OwnClient own(OwnClient.Key key) {
        return clients.computeIfAbsent(key, _ -> new OwnClient(tls, threads.http, key, () -> isReserved ? Long.MAX_VALUE : maxIdleTime));
    }

    /** Closes each own HTTP client as soon as its requests have ended. Does not wait. A late release still gets one. */
    void close() {
        endReserve();
        maxIdleTime = 0;
        clients.values().forEach(OwnClient::closeIfIdle);
    }
}
