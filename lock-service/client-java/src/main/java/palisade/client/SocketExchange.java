package palisade.client;

import static palisade.client.BootClock.now;

import java.io.EOFException;
import java.io.IOException;
import java.io.InputStream;
import java.net.InetAddress;
import java.net.SocketException;
import java.nio.charset.StandardCharsets;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.function.Supplier;
import javax.net.ssl.SSLContext;
import org.apache.hc.core5.http.ConnectionClosedException;
import org.apache.hc.core5.http.TruncatedChunkException;
import palisade.client.Routes.Route;

/** A request on one of the client's own connections. It runs in the caller's thread. */
final class SocketExchange implements Exchange, EventStream.Source {
    /** What all requests of a client share. */
    record Network(HttpOptions options, Routes routes, Supplier<SSLContext> tls, IdleConnections idle) {}

    private final Network network;
    private final Route route;
    private final Transport.Request request;
    private final long began = now();
    /** How long DNS may take, in milliseconds. */
    private final long limit;
    /** The connection that {@link #abort} must close, or null. */
    private Connection connection;
    private volatile boolean isAborted;
    /** The address to which the request was sent, or null if it was certainly not sent. */
    private InetAddress sentTo;
    private String leader;

    SocketExchange(Network network, Route route, Transport.Request request, long limit) {
        this.network = network;
        this.route = route;
        this.request = request;
        this.limit = limit;
    }

    @Override
    public Reply send(Runnable onSent) throws IOException, InterruptedException {
        try {
            Connection used = sendRequest();
            onSent.run();
            Reply reply = Reply.parse(request, used.receiveHead(), used::header, Exchange.readLimited(used.body()));
            if (!reply.isFromNode(request)) {
                distrustAddress();
            } else if (reply.isExpected() && used.isReusable()) {
                giveBack();
            }
            return reply;
        } catch (IOException | RuntimeException error) {
            throw failure(error);
        } finally {
            abort();
        }
    }

    @Override
    public InputStream open() throws IOException, InterruptedException {
        try {
            Connection used = sendRequest();
            used.receiveHead();
            leader = used.header(LeaderSearch.HEADER);
            return Exchange.unpacked(used::header, used.body());
        } catch (IOException | RuntimeException error) {
            throw failure(error);
        }
    }

    @Override
    public String leader() {
        return leader;
    }

    @Override
    public void distrustAddress() {
        // Proxies often cut waits. If more is wrong, the health checks notice it.
        if (sentTo != null && !request.isWait()) {
            network.routes.recordFailure(route, sentTo);
        }
    }

    private IOException failure(Exception error) throws InterruptedException {
        if (Thread.interrupted()) {
            throw new InterruptedException();
        }
        network.idle.closeUnusedSince(route, began);
        distrustAddress();
        IOException failure = isAborted ? Exchange.timeout() : switch (error) {
            case ConnectionClosedException _, TruncatedChunkException _ -> new EOFException(error.getMessage());
            case IOException other -> other;
            default -> new IOException(error);
        };
        return sentTo == null ? new NotConnected(failure) : failure;
    }

    private Connection sendRequest() throws IOException, InterruptedException {
        Connection idle = network.idle.take(route);
        Connection used = idle != null ? use(idle) : connect();
        Node node = route.node();
        boolean isForProxy = route.proxy() != null && !node.isTls;
        Map<String, String> headers = new LinkedHashMap<>();
        headers.put("host", node.port == (node.isTls ? 443 : 80) ? node.host : node.host + ":" + node.port);
        headers.putAll(network.options.headersOf(request));
        if (isForProxy) {
            headers.put("connection", "close"); // Some proxies close the connection without saying so.
        } else {
            headers.keySet().removeIf(SocketExchange::isProxyHeader);
        }
        String target = (isForProxy ? node.url : "") + network.options.pathPrefix() + request.path();
        byte[] body = request.body() == null ? null : request.body().getBytes(StandardCharsets.UTF_8);
        sentTo = used.address;
        used.send(body == null ? "GET" : "POST", target, headers, body);
        return used;
    }

    private static boolean isProxyHeader(String name) {
        return name.startsWith("proxy-");
    }

    /** Tries each address of the node or its proxy. */
    private Connection connect() throws IOException, InterruptedException {
        IOException failure = null;
        for (InetAddress address : network.routes.addresses(route, limit)) {
            Connection opened = use(new Connection(address));
            try {
                opened.connect(route.proxy() != null ? route.proxy().getPort() : route.node().port);
                if (route.node().isTls) {
                    secure(opened);
                }
                return opened;
            } catch (IOException error) {
                opened.close();
                if (Thread.currentThread().isInterrupted()) {
                    throw error;
                }
                network.routes.recordFailure(route, address);
                // An address at which nothing listens must not hide a rejected certificate at another.
                failure = failure == null || failure instanceof SocketException ? error : failure;
            }
        }
        throw failure;
    }

    private void secure(Connection opened) throws IOException {
        if (route.proxy() != null) {
            String authority = route.node().host + ":" + route.node().port;
            Map<String, String> headers = new LinkedHashMap<>(network.options.headers());
            headers.keySet().removeIf(name -> !isProxyHeader(name) && !name.equals("user-agent"));
            headers.put("host", authority);
            opened.openTunnel(authority, headers);
        }
        opened.startTls(network.tls.get(), route.node());
    }

    private synchronized Connection use(Connection next) throws IOException {
        if (isAborted) {
            next.close();
            throw Exchange.timeout();
        }
        connection = next;
        return next;
    }

    /** From then on, {@link #abort} must not close the connection, because another request may be using it. */
    private synchronized void giveBack() {
        if (!isAborted) {
            network.idle.put(route, connection);
            connection = null;
        }
    }

    @Override
    public synchronized void abort() {
        isAborted = true;
        if (connection != null) {
            connection.close();
        }
    }
}
