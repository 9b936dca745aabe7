package palisade.client;

import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.Proxy;
import java.net.ProxySelector;
import java.net.URI;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;

/**
 * Chooses how to reach a node: through a proxy, by its name, or by one of its addresses.
 *
 * <p>The option {@code proxy} and the program's own HTTP client leave no choice. The JVM's proxy may be meant only for
 * the internet, so it is tried first, and each failure changes between it and a direct connection.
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
    private final boolean isDirect;
    /** For each node whose last request failed: whether that request went through the JVM's proxy. */
    private final Map<Node, Boolean> failedThroughProxy = new ConcurrentHashMap<>();
    private volatile boolean isProxyFirst = true;
    private volatile boolean hasReachedNode;

    Routes(PalisadeClient.Builder options, InetSocketAddress proxy, List<Node> nodes, HostNames names) {
        this.names = names;
        this.proxy = proxy;
        this.isFixed = proxy != null || options.httpClient != null;
        this.isDirect = options.isDirect;
        for (Node node : nodes) {
            if (isFixed && !node.hasStandardName) {
                throw new IllegalArgumentException("Java's HTTP client does not accept the host name " + node.host
                        + ", so it cannot be used with the options proxy and httpClient");
            }
        }
    }

    /** Returns at least one route, the most promising first. Waits up to {@code limit} milliseconds for DNS. */
    List<Route> to(Node node, long limit) throws IOException, InterruptedException {
        if (isFixed) {
            return List.of(new Route(node, proxy, null));
        }
        InetSocketAddress jvmProxy = isDirect || !node.hasStandardName ? null : jvmProxy(node);
        if (jvmProxy != null && !failedThroughProxy.getOrDefault(node, !isProxyFirst)) {
            return List.of(new Route(node, jvmProxy, null));
        }
        if (node.isAddress) {
            return List.of(new Route(node, null, null));
        }
        try {
            List<Route> routes = new ArrayList<>();
            HostNames.Addresses found = names.resolve(node.host, limit);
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

    private static InetSocketAddress jvmProxy(Node node) {
        ProxySelector selector = ProxySelector.getDefault();
        List<Proxy> proxies = selector == null ? List.of() : selector.select(URI.create(node.url));
        boolean isHttp = !proxies.isEmpty() && proxies.get(0).type() == Proxy.Type.HTTP;
        return isHttp ? (InetSocketAddress) proxies.get(0).address() : null;
    }

    void recordSuccess(Route route) {
        failedThroughProxy.remove(route.node());
        isProxyFirst = route.proxy() != null;
        hasReachedNode = true;
    }

    /** Records that the route did not lead to the node. {@code isUnreachable} means that connecting failed. */
    void recordFailure(Route route, boolean isUnreachable) {
        failedThroughProxy.put(route.node(), route.proxy() != null);
        if (!hasReachedNode) {
            isProxyFirst = route.proxy() == null;
        }
        if (!isFixed && route.proxy() == null && (route.address() != null || isUnreachable)) {
            names.recordFailure(route.node().host, route.address());
        }
    }
}
