package palisade.client;

import static palisade.client.BootClock.now;

import java.io.IOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.nio.channels.UnresolvedAddressException;
import java.util.Iterator;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutorService;
import java.util.function.Predicate;
import palisade.client.Routes.Route;

/** Sends a request to one node, with the JDK's HTTP client. {@link Call} does the retries. */
final class Transport {
    /**
     * A POST, or a GET if {@code body} is null.
     *
     * @param isWait whether the request may wait for a lock. Such a request fails as soon as a health check fails.
     * @param belongs whether the body of a response belongs to this request
     */
    record Request(String path, Map<String, String> headers, String body, boolean isWait,
            Predicate<Map<String, Object>> belongs) {}

    static final Request HEALTH_CHECK = new Request("/healthz", Map.of(), null, false, body -> true);
    /** In milliseconds. */
    private static final long PROXY_CHECK_TIMEOUT = 4_000;

    final Routes routes;
    private final ExecutorService threads;
    private final HttpOptions options;
    /** The program's own HTTP client, or null. */
    private final HttpClient givenClient;
    private final Tls tls;
    /** Keeps the HTTP clients, and so their connections, from being garbage-collected. */
    private final Map<SharedClient.Key, SharedClient> clients = new ConcurrentHashMap<>();

    Transport(PalisadeClient.Builder builder, Settings settings, HostNames names, ExecutorService threads) {
        this.threads = threads;
        options = HttpOptions.of(builder, settings.token() != null || settings.tokenFile() != null);
        routes = new Routes(builder, options.proxy(), settings.nodes(), names, threads, this::passesHealthCheck);
        givenClient = builder.httpClient;
        tls = givenClient == null ? Tls.of(builder, settings) : null;
        // A new JVM needs long for its first HTTP client. That time must not count against a request.
        client(new Route(settings.nodes().get(0), options.proxy(), null));
    }

    /** Sends the request, and waits up to {@code limit} milliseconds for the reply. */
    Exchange.Reply send(Node node, Request request, long limit) throws IOException, InterruptedException {
        if (Thread.interrupted()) {
            throw new InterruptedException();
        }
        long until = now() + limit;
        for (Iterator<Route> remaining = routes.to(node, limit).iterator(); ; ) {
            Route route = remaining.next();
            HttpClient client = client(route);
            Exchange exchange = new Exchange(request, threads);
            try {
                if (request.isWait()) {
                    node.beginWait(exchange);
                }
                HttpRequest.Builder prepared = prepare(route, request.path(), request.headers());
                Exchange.Reply reply = exchange.send(client, prepared, until - now());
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
            HttpClient client = client(route);
            try {
                HttpRequest.Builder check = prepare(route, HEALTH_CHECK.path(), Map.of());
                Exchange.Reply reply = new Exchange(HEALTH_CHECK, threads).send(client, check, until - now());
                recordAnswer(route, client);
                return reply.leader();
            } catch (Exchange.NotConnected error) {
                // The node may listen at its next address.
            }
        }
        return null;
    }

    private boolean passesHealthCheck(Route route) throws InterruptedException {
        Exchange exchange = new Exchange(HEALTH_CHECK, threads);
        HttpClient client = client(route);
        try {
            return exchange.send(client, prepare(route, "/healthz", Map.of()), PROXY_CHECK_TIMEOUT).status() == 200;
        } catch (IOException error) {
            recordFailure(route, client);
            return false;
        }
    }

    /** Sends a GET whose response is a stream. The caller must call {@link #recordFirstRead}. */
    EventStream open(Route route, String path, Map<String, String> headers) {
        return new EventStream(client(route), prepare(route, path, headers).build(), threads);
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
            shared(route).recordAnswer(client, route.origin());
        }
    }

    private void recordFailure(Route route, HttpClient client) {
        if (givenClient == null) {
            shared(route).recordFailure(client, route.origin());
        }
    }

    private HttpRequest.Builder prepare(Route route, String path, Map<String, String> headers) {
        HttpRequest.Builder request = HttpRequest.newBuilder(URI.create(route.origin() + options.pathPrefix() + path))
                .version(HttpClient.Version.HTTP_1_1);
        options.headers().forEach(request::setHeader);
        headers.forEach(request::setHeader);
        return request;
    }

    private HttpClient client(Route route) {
        return givenClient != null ? givenClient : shared(route).current();
    }

    private SharedClient shared(Route route) {
        String tlsName = route.address() != null && route.node().isTls ? route.node().host : null;
        return clients.computeIfAbsent(new SharedClient.Key(tls, route.proxy(), tlsName), SharedClient::of);
    }

    /** Leaves the HTTP clients to the garbage collector. A late release still gets one. */
    void close() {
        clients.clear();
    }
}
