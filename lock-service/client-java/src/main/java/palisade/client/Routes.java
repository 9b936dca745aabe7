package palisade.client;

import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Executor;

/**
 * Chooses how to reach a node: through a proxy, by its name, or by one of its addresses.
 *
 * <p>The option {@code proxy} and the program's own HTTP client leave no choice. Otherwise, see {@link JvmProxy}.
 */
final class Routes {
    /**
     * A way to a node. If {@code address} is not null, it replaces the host name in the URL. {@code proxy} is null for
     * a direct connection.
     */
    record Route(Node node, InetSocketAddress proxy, InetAddress address) {
        String origin() {
            if (address == null) {
                return node.url;
            }
            String host = address.getHostAddress();
            String scheme = node.isTls ? "https" : "http";
            return scheme + "://" + (host.contains(":") ? "[" + host + "]" : host) + ":" + node.port;
        }
    }

    private final HostNames names;
    private final InetSocketAddress proxy;
    private final boolean isFixed;
    /** Has no entry for a node that must not use the JVM's proxy. */
    private final Map<Node, JvmProxy> jvmProxies = new HashMap<>();

    Routes(PalisadeClient.Builder options, InetSocketAddress proxy, List<Node> nodes, HostNames names,
            Executor threads, JvmProxy.HealthCheck health) {
        this.names = names;
        this.proxy = proxy;
        this.isFixed = proxy != null || options.httpClient != null;
        for (Node node : nodes) {
            if (isFixed && !node.hasStandardName) {
                throw new IllegalArgumentException("Java's HTTP client does not accept the host name " + node.host
                        + ", so it cannot be used with the options proxy and httpClient");
            }
            if (!isFixed && !options.isDirect && !node.isDirectOnly && node.hasStandardName) {
                jvmProxies.put(node, new JvmProxy(node, names, threads, health));
            }
        }
    }

    /** Returns at least one route, the most promising first. Waits up to {@code limit} milliseconds for DNS. */
    List<Route> to(Node node, long limit) throws IOException, InterruptedException {
        if (isFixed) {
            return List.of(new Route(node, proxy, null));
        }
        long until = BootClock.now() + limit;
        // Check the other nodes too, so that a later change to one of them takes no time.
        jvmProxies.values().forEach(JvmProxy::checkOnce);
        InetSocketAddress jvmProxy = jvmProxies.containsKey(node) ? jvmProxies.get(node).ifNeeded(limit) : null;
        if (jvmProxy != null) {
            return List.of(new Route(node, jvmProxy, null));
        }
        if (node.isAddress) {
            return List.of(new Route(node, null, null));
        }
        try {
            List<Route> routes = new ArrayList<>();
            HostNames.Addresses found = names.resolve(node.host, until - BootClock.now());
            for (InetAddress address : found.all()) {
                // Only a URL with the name gives the right Host header. With it, the JDK uses the first address of DNS.
                boolean isByName = node.hasStandardName && address.equals(found.current());
                routes.add(new Route(node, null, isByName ? null : address));
            }
            return routes;
        } catch (IOException error) {
            recordFailure(new Route(node, null, null), false);
            throw new Exchange.NotConnected(error);
        }
    }

    /** Returns the routes that are left after the HTTP client could not resolve the host of {@code failed}. */
    List<Route> withoutDns(Route failed, long limit) throws IOException, InterruptedException {
        if (isFixed || failed.proxy() != null) {
            return List.of();
        }
        Node node = failed.node();
        return names.resolve(node.host, limit).all().stream().map(address -> new Route(node, null, address)).toList();
    }

    /** Records that the route did not lead to the node. {@code isUnreachable} means that connecting failed. */
    void recordFailure(Route route, boolean isUnreachable) {
        if (jvmProxies.containsKey(route.node())) {
            jvmProxies.get(route.node()).check();
        }
        if (!isFixed && route.proxy() == null && (route.address() != null || isUnreachable)) {
            names.recordFailure(route.node().host, route.address());
        }
    }
}
