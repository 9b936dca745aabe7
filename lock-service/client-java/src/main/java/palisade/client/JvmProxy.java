package palisade.client;

import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.Proxy;
import java.net.ProxySelector;
import java.net.Socket;
import java.net.URI;
import java.util.List;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Executor;
import java.util.concurrent.TimeUnit;
import palisade.client.Routes.Route;

/**
 * Finds out whether one node needs the JVM's proxy. That proxy may be meant only for the internet. So it gets requests,
 * and the access token, only if no direct connection can be made and the node passes a health check through it.
 */
final class JvmProxy {
    /** How long a direct connection may take, in milliseconds: before and after the health check. */
    private static final int CONNECT_TIMEOUT = 1_000;
    private static final int SECOND_CONNECT_TIMEOUT = 200;

    interface HealthCheck {
        boolean passes(Route route) throws InterruptedException;
    }

    private final Node node;
    private final HostNames names;
    private final Executor threads;
    private final HealthCheck health;
    private final CountDownLatch firstCheck = new CountDownLatch(1);
    private boolean isChecking;
    private volatile boolean hasLookedForProxy;
    private volatile boolean isNeeded;

    JvmProxy(Node node, HostNames names, Executor threads, HealthCheck health) {
        this.node = node;
        this.names = names;
        this.threads = threads;
        this.health = health;
    }

    /** Returns the proxy if the node needs it, or else null. Waits up to {@code limit} ms for the first check. */
    InetSocketAddress ifNeeded(long limit) throws IOException, InterruptedException {
        InetSocketAddress proxy = address();
        if (proxy == null) {
            return null;
        }
        if (firstCheck.getCount() > 0) {
            check();
        }
        if (!firstCheck.await(limit, TimeUnit.MILLISECONDS)) {
            throw new Exchange.NotConnected(new IOException("no response in time, directly or through the JVM's proxy"));
        }
        return isNeeded ? proxy : null;
    }

    void checkOnce() {
        if (!hasLookedForProxy) {
            hasLookedForProxy = true;
            check();
        }
    }

    /** Starts a check in the background, unless one is running or the JVM has no proxy for the node. */
    void check() {
        InetSocketAddress proxy = address();
        synchronized (this) {
            if (proxy != null && !isChecking) {
                threads.execute(() -> decide(proxy));
                isChecking = true;
            }
        }
    }

    /** If neither way works, the node is probably down, and the last decision stays. */
    private void decide(InetSocketAddress proxy) {
        try {
            if (canConnect(CONNECT_TIMEOUT)) {
                isNeeded = false;
            } else if (!isNeeded && health.passes(new Route(node, proxy))) {
                // The node may have started only just now.
                isNeeded = !canConnect(SECOND_CONNECT_TIMEOUT);
            }
        } catch (InterruptedException error) {
            // The next failure starts another check.
        } finally {
            synchronized (this) {
                isChecking = false;
            }
            firstCheck.countDown();
        }
    }

    private boolean canConnect(int limit) throws InterruptedException {
        try {
            List<InetAddress> all = names.resolve(node.host, limit);
            return all.stream().anyMatch(address -> canConnect(address, Math.max(limit / all.size(), 100)));
        } catch (IOException unknownHost) {
            return false;
        }
    }

    private boolean canConnect(InetAddress address, int limit) {
        try (Socket socket = new Socket(Proxy.NO_PROXY)) {
            socket.connect(new InetSocketAddress(address, node.port), limit);
            return true;
        } catch (IOException unreachable) {
            return false;
        }
    }

    private InetSocketAddress address() {
        ProxySelector selector = ProxySelector.getDefault();
        List<Proxy> proxies = selector == null ? List.of() : selector.select(URI.create(node.url));
        boolean isHttp = !proxies.isEmpty() && proxies.get(0).type() == Proxy.Type.HTTP;
        return isHttp ? (InetSocketAddress) proxies.get(0).address() : null;
    }
}
