package palisade.client;

import static palisade.client.BootClock.now;

import java.io.IOException;
import java.net.URI;
import java.net.URISyntaxException;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;

/** One node: its address, and whether it works. */
final class Node {
    /**
     * After a node has failed, the client avoids it: it asks the other nodes first. The time for which it does so
     * doubles with each failure, between these two limits.
     */
    private static final long MIN_AVOID_TIME = 500;
    private static final long MAX_AVOID_TIME = 5_000;
    /** The pause between two health checks of a node at which requests wait. It is also their shortest timeout. */
    static final long HEALTH_CHECK_INTERVAL = 1_000;

    final String url;
    final String host;
    final int port;
    final boolean isTls;
    /** Whether the host is an IP address. */
    final boolean isAddress;
    /** Whether the JDK's HTTP client and proxy settings accept the host. They refuse {@code my_node}, and with TLS a dot at the end. */
    final boolean hasStandardName;
    /** Whether a proxy must not be used, because it would see an access token that is meant to stay on this machine. */
    final boolean isDirectOnly;

    /** The requests that wait for a lock at this node. */
    private final Set<Exchange> waits = ConcurrentHashMap.newKeySet();
    /** Until when the client avoids this node, or 0. */
    private long avoidUntil;
    /** For how long the client avoided this node after its last failure, or 0 if the node has answered since. */
    private long avoidTime;
    private long nextHealthCheck;
    private boolean isCheckingHealth;

    Node(String scheme, String host, int port, boolean isDirectOnly) {
        this.isDirectOnly = isDirectOnly;
        this.isTls = scheme.equals("https");
        this.host = host;
        this.port = port;
        this.url = scheme + "://" + host + ":" + port;
        this.hasStandardName = hasServerAuthority(url) && !(isTls && host.endsWith("."));
        this.isAddress = hasStandardName && host.matches("[0-9.]+|\\[.*");
    }

    private static boolean hasServerAuthority(String url) {
        try {
            return new URI(url).getHost() != null;
        } catch (URISyntaxException error) {
            return false;
        }
    }

    // Health.

    /**
     * Returns until when the client avoids this node, or 0. Also starts a health check in the background if one is due:
     * after that time, so that no caller has to test the node, and while requests wait at the node.
     */
    synchronized long avoidUntil(Cluster cluster) {
        boolean isDue = avoidUntil > 0 && now() > avoidUntil || hasWaits() && now() > nextHealthCheck;
        if (isDue && !isCheckingHealth) {
            cluster.threads.healthChecks.execute(() -> checkHealth(cluster));
            isCheckingHealth = true;
        }
        return avoidUntil;
    }

    /**
     * Checks whether the node is alive. Any answer counts. Without an answer, ends the requests that wait at this node,
     * so that they move to another node.
     */
    private void checkHealth(Cluster cluster) {
        boolean isAlive = true;
        boolean isForWaits = hasWaits();
        long timeout = HEALTH_CHECK_INTERVAL + (isForWaits ? cluster.slack.get() : 0);
        long began = now();
        try {
            Exchange.Reply reply = cluster.transport.send(this, Transport.HEALTH_CHECK, timeout);
            cluster.leader.noteCheck(this, reply.leader());
            if (reply.status() == 200) {
                cluster.aliveAt = now();
            }
        } catch (IOException | InterruptedException error) {
            isAlive = false;
            closeWaits();
        }
        if (isForWaits) {
            cluster.slack.record(now() - began);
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

    // Requests that wait for a lock.

    synchronized void beginWait(Exchange exchange) {
        // After a failure the checks keep their pace, even if no wait lasts for a whole interval.
        nextHealthCheck = waits.isEmpty() && avoidTime == 0 ? now() + HEALTH_CHECK_INTERVAL : nextHealthCheck;
        waits.add(exchange);
    }

    boolean hasWaits() {
        return !waits.isEmpty();
    }

    void endWait(Exchange exchange) {
        waits.remove(exchange);
    }

    /** Ends the requests that wait for a lock at this node. */
    void closeWaits() {
        waits.forEach(Exchange::abort);
    }
}
