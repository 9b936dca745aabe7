package palisade.client;

import static palisade.client.BootClock.now;

import java.io.IOException;
import java.net.InetAddress;
import java.net.SocketTimeoutException;
import java.nio.charset.StandardCharsets;
import java.util.ArrayDeque;
import java.util.Arrays;
import java.util.Deque;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Predicate;

/** One node: its address, the connections to it, and whether it works. */
final class Node {
    /**
     * After a node has failed, the client avoids it: it asks the other nodes first. The time for which it does so
     * doubles with each failure, between these two limits.
     */
    private static final long MIN_AVOID_TIME = 500;
    private static final long MAX_AVOID_TIME = 5_000;
    /**
     * While requests wait at a node, the client checks this often that the node is alive. The node must answer within
     * the same time.
     */
    private static final long HEALTH_CHECK_INTERVAL = 1_000;
    private static final long CONNECT_TIMEOUT = 2_000;
    /** Older nodes close idle connections after 30 s. */
    private static final long MAX_IDLE_TIME = 25_000;

    final String url;
    final String host;
    final int port;
    final boolean isTls;

    private final Deque<Connection> idle = new ArrayDeque<>();
    /** The connections of requests that wait for a lock at this node. */
    private final Set<Connection> waits = ConcurrentHashMap.newKeySet();
    /** Until when the client avoids this node, or 0. */
    private long avoidUntil;
    /** For how long the client avoided this node after its last failure, or 0 if the node has answered since. */
    private long avoidTime;
    private long nextHealthCheck;
    private boolean isCheckingHealth;

    private Node(String scheme, String host, int port) {
        this.isTls = scheme.equals("https");
        this.host = host;
        this.port = port;
        this.url = scheme + "://" + host + ":" + port;
    }

    /** Parses endpoints. One argument may contain several endpoints, separated by commas, semicolons or spaces. */
    static List<Node> parseAll(String... endpoints) {
        List<Node> nodes = Arrays.stream(String.join(",", endpoints).split(TextFile.PADDING + "|[,;]"))
                .filter(endpoint -> !endpoint.isEmpty())
                .map(Node::of)
                .toList();
        if (nodes.isEmpty()) {
            throw new IllegalArgumentException("no endpoints: name at least one node as http://HOST:PORT");
        }
        return nodes;
    }

    private static Node of(String endpoint) {
        int mark = endpoint.indexOf("://");
        String scheme = mark < 0 ? "http" : endpoint.substring(0, mark).toLowerCase(Locale.ROOT);
        String authority = endpoint.substring(mark < 0 ? 0 : mark + 3).replaceAll("/+$", "");
        boolean hasPort = authority.lastIndexOf(':') > authority.lastIndexOf(']');
        String host = hasPort ? authority.substring(0, authority.lastIndexOf(':')) : authority;
        String port = hasPort ? authority.substring(host.length() + 1) : scheme.equals("https") ? "443" : "7101";
        if (!List.of("http", "https").contains(scheme) || !host.matches("[\\p{Alnum}._~-]+|\\[[\\p{XDigit}:.]+]")
                || !port.matches("[0-9]{1,5}") || Integer.parseInt(port) < 1 || Integer.parseInt(port) > 65535) {
            // The message must not show a password or an access token.
            String shown = endpoint.substring(endpoint.lastIndexOf('@') + 1).split("\\?", 2)[0];
            throw new IllegalArgumentException("'" + shown
                    + "' is not the address of a node; expected http://HOST:PORT or https://HOST:PORT");
        }
        return new Node(scheme, host, Integer.parseInt(port));
    }

    // Health.

    /**
     * Returns until when the client avoids this node, or 0. Also starts a health check in the background if one is due:
     * after that time, so that no caller has to test the node, and while requests wait at the node.
     */
    synchronized long avoidUntil(Cluster cluster) {
        boolean isDue = avoidUntil > 0 && now() > avoidUntil || !waits.isEmpty() && now() > nextHealthCheck;
        if (isDue && !isCheckingHealth) {
            isCheckingHealth = true;
            cluster.background.execute(() -> checkHealth(cluster));
        }
        return avoidUntil;
    }

    /**
     * Checks whether the node is alive. Any answer counts. Without an answer, ends the requests that wait at this node,
     * so that they move to another node.
     */
    private void checkHealth(Cluster cluster) {
        boolean isAlive = true;
        try {
            send(cluster, "GET /healthz HTTP/1.1\r\nhost: " + host + "\r\n\r\n", HEALTH_CHECK_INTERVAL, false, body -> true);
        } catch (IOException | InterruptedException error) {
            isAlive = false;
            closeWaits();
        }
        synchronized (this) {
            isCheckingHealth = false;
            nextHealthCheck = now() + HEALTH_CHECK_INTERVAL;
            avoidUntil = 0;
        }
        if (!isAlive) {
            recordFailure();
        }
    }

    synchronized void recordSuccess() {
        avoidUntil = 0;
        avoidTime = 0;
    }

    /** Records that the node did not serve a request. Requests that fail together count as one failure. */
    synchronized void recordFailure() {
        if (avoidUntil == 0) {
            avoidTime = Math.min(Math.max(2 * avoidTime, MIN_AVOID_TIME), MAX_AVOID_TIME);
            avoidUntil = now() + avoidTime;
        }
    }

    // Requests.

    /** {@code isExpected} is false if the body does not belong to the request. */
    record Reply(int status, Map<String, Object> body, boolean isExpected) {}

    /**
     * Sends a request. If a reused connection turns out to be closed, sends the request again on a new connection. The
     * node may have closed the idle connection, or restarted.
     *
     * @param isWait whether the request may wait for a lock at the node. Such a request fails as soon as a health check
     *     fails.
     * @param belongs whether a body belongs to this request. After any other body, the connection is closed.
     */
    Reply send(Cluster cluster, String request, long limit, boolean isWait, Predicate<Map<String, Object>> belongs)
            throws IOException, InterruptedException {
        byte[] bytes = request.getBytes(StandardCharsets.UTF_8);
        long until = now() + limit;
        Connection connection = takeIdle();
        IOException reuseError = null;
        while (true) {
            boolean isNew = connection == null;
            if (isNew) {
                try {
                    connection = connect(cluster, Math.min(until - now(), CONNECT_TIMEOUT));
                } catch (IOException error) {
                    // Prefer the error of the reused connection, because it shows that the request may have arrived.
                    throw reuseError != null ? reuseError : new Connection.NotConnected(error);
                }
            }
            try {
                if (isWait) {
                    beginWait(connection);
                }
                int status = connection.send(bytes, until - now());
                Map<String, Object> body = Json.readObject(connection.readBody());
                Reply reply = new Reply(status, body, belongs.test(body));
                if (connection.isReusable && reply.isExpected()) {
                    putIdle(connection);
                } else {
                    connection.close();
                }
                return reply;
            } catch (IOException error) {
                connection.close();
                if (Thread.interrupted()) {
                    throw new InterruptedException();
                }
                boolean isEnded = isWait && !waits.contains(connection);
                if (isNew || isEnded || error instanceof SocketTimeoutException) {
                    throw error;
                }
                reuseError = error;
            } finally {
                waits.remove(connection);
            }
            closeIdle();
            connection = null;
        }
    }

    /** Connects within {@code limit} milliseconds. */
    Connection connect(Cluster cluster, long limit) throws IOException, InterruptedException {
        long until = now() + limit;
        IOException last = null;
        for (InetAddress address : cluster.names.resolve(host, limit)) {
            try {
                return new Connection(address, this, cluster.tls, Math.max(until - now(), 1));
            } catch (IOException error) {
                if (Thread.interrupted()) {
                    throw new InterruptedException();
                }
                last = error;
            }
        }
        throw last;
    }

    private synchronized Connection takeIdle() {
        Connection connection = idle.pollLast();
        if (connection != null && now() - connection.idleSince > MAX_IDLE_TIME) {
            connection.close();
            closeIdle(); // The other idle connections are even older.
            return null;
        }
        return connection;
    }

    private synchronized void putIdle(Connection connection) {
        connection.idleSince = now();
        idle.addLast(connection);
        while (now() - idle.getFirst().idleSince > MAX_IDLE_TIME) {
            idle.removeFirst().close();
        }
    }

    synchronized void closeIdle() {
        idle.forEach(Connection::close);
        idle.clear();
    }

    private synchronized void beginWait(Connection connection) {
        nextHealthCheck = waits.isEmpty() ? now() + HEALTH_CHECK_INTERVAL : nextHealthCheck;
        waits.add(connection);
    }

    /** Ends the requests that wait for a lock at this node. */
    void closeWaits() {
        for (Connection connection : waits) {
            waits.remove(connection); // Remove it first, so that send() knows that it was closed on purpose.
            connection.close();
        }
    }
}
