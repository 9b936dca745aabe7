package palisade.client;

import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Executor;

/**
 * Chooses how to reach a node: directly or through a proxy, and at which address.
 *
 * <p>The option {@code proxy} and the program's own HTTP client leave no choice of proxy. Otherwise, see {@link JvmProxy}.
 */
final class Routes {
    /** A way to a node. {@code proxy} is null for a direct connection. */
    record Route(Node node, InetSocketAddress proxy) {}

    private final HostNames names;
    private final InetSocketAddress proxy;
    /** Has no entry for a node that must not use the JVM's proxy. */
    private final Map<Node, JvmProxy> jvmProxies = new HashMap<>();

    Routes(PalisadeClient.Builder options, InetSocketAddress proxy, List<Node> nodes, HostNames names,
            Executor threads, JvmProxy.HealthCheck health) {
        this.names = names;
        this.proxy = proxy;
        for (Node node : nodes) {
            if (options.httpClient != null && !node.hasStandardName) {
                throw new IllegalArgumentException("Java's HTTP client does not accept the host name " + node.host
                        + ", so it cannot be used with the option httpClient");
            }
            if (proxy == null && options.httpClient == null && !options.isDirect && !node.isDirectOnly && node.hasStandardName) {
                jvmProxies.put(node, new JvmProxy(node, names, threads, health));
            }
        }
    }

    /** Waits up to {@code limit} milliseconds for the first check of the JVM's proxy. */
    Route to(Node node, long limit) throws IOException, InterruptedException {
        // Check the other nodes too, so that a later change to one of them takes no time.
        jvmProxies.values().forEach(JvmProxy::checkOnce);
        return new Route(node, jvmProxies.containsKey(node) ? jvmProxies.get(node).ifNeeded(limit) : proxy);
    }

    /** Finds out again whether the node needs the JVM's proxy, after a request has not reached the node. */
    void checkProxy(Node node) {
        if (jvmProxies.containsKey(node)) {
            jvmProxies.get(node).check();
        }
    }

    /** Returns at least one address to connect to, the most promising first. Waits up to {@code limit} milliseconds for DNS. */
    List<InetAddress> addresses(Route route, long limit) throws IOException, InterruptedException {
        InetSocketAddress through = route.proxy();
        if (through != null) {
            return through.isUnresolved() ? names.resolveProxy(through.getHostString(), limit) : List.of(through.getAddress());
        }
        Node node = route.node();
        return node.isAddress ? List.of(InetAddress.ofLiteral(node.host)) : names.resolve(node.host, limit);
    }

    /** Records that the route did not lead to the node at this address. */
    void recordFailure(Route route, InetAddress address) {
        names.recordFailure(route.proxy() != null ? route.proxy().getHostString() : route.node().host, address);
    }
}
