package palisade.client;

import java.net.Proxy;
import java.net.ProxySelector;
import java.net.URI;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import palisade.client.StoredClusters.Cluster;

/**
 * The settings for reaching a cluster. All fields except {@code nodes} may be null.
 *
 * <p>If the CAs come from {@code palisade login}, {@code pem} contains them, and {@code ca} is the file in which they
 * were stored. Otherwise, {@code pem} is null.
 */
record Settings(List<Node> nodes, String token, Path tokenFile, Path ca, byte[] pem) {
    /**
     * Returns the settings that the program gave. If the program names no endpoints, finds the cluster in the
     * environment variables, or else in the file of {@code palisade login}. The rules are the same in all languages:
     * see docs/reference/clients.md.
     */
    static Settings of(PalisadeClient.Builder options, Map<String, String> environment) {
        if (options.endpoints.length > 0) {
            boolean hasToken = options.token != null || options.tokenFile != null;
            List<Node> nodes = nodes(Endpoint.parseAll(options.endpoints), options, options.ca != null, hasToken, Cluster.NONE);
            return new Settings(nodes, options.token, options.tokenFile, options.ca, null);
        }
        String listed = variable(environment, "ENDPOINTS");
        List<Endpoint> endpoints = listed == null || listed.matches(Endpoint.PADDING + "+") ? null : Endpoint.parseAll(listed);
        StoredClusters stored = StoredClusters.read(environment);
        String name = name(environment, "CLUSTER") == null && endpoints == null ? stored.current() : name(environment, "CLUSTER");
        if (name == null && endpoints == null) {
            throw new IllegalArgumentException(
                    "no endpoints: name the cluster's nodes, set PALISADE_ENDPOINTS, or run `palisade login`");
        }
        // A stored access token only goes to the cluster for which it was stored.
        Cluster cluster = name == null ? stored.containing(endpoints) : stored.named(name);
        if (endpoints != null && name != null && !cluster.has(endpoints)) {
            throw new IllegalArgumentException(
                    "PALISADE_CLUSTER and PALISADE_ENDPOINTS name different clusters; set one of them");
        }
        String token = options.token;
        Path tokenFile = options.tokenFile != null || token != null ? options.tokenFile : path(environment, "TOKEN_FILE");
        if (token == null && tokenFile == null) {
            token = variable(environment, "TOKEN") != null ? variable(environment, "TOKEN") : cluster.token();
        }
        Path ca = options.ca != null ? options.ca : path(environment, "CA");
        boolean isStored = ca == null && cluster.pem() != null;
        List<Node> nodes = nodes(endpoints != null ? endpoints : cluster.endpoints(), options, ca != null || isStored,
                token != null || tokenFile != null, cluster);
        return new Settings(nodes, token, tokenFile, isStored ? stored.file() : ca, isStored ? cluster.pem() : null);
    }

    /** Chooses the missing schemes, so that a secret reaches another machine unencrypted only if the user wrote {@code http://}. */
    private static List<Node> nodes(List<Endpoint> endpoints, PalisadeClient.Builder options, boolean hasCa, boolean hasToken,
            Cluster login) {
        boolean hasSecret = hasToken || options.headers.keySet().stream().anyMatch("authorization"::equalsIgnoreCase);
        return endpoints.stream().map(endpoint -> {
            String scheme = endpoint.scheme() != null ? endpoint.scheme()
                    : hasCa || options.sslContext != null ? "https" : login.schemeOf(endpoint);
            boolean mustStayLocal = scheme == null && hasSecret;
            if (mustStayLocal && (!endpoint.isLoopback() || hasProxy(options, endpoint))) {
                throw new IllegalArgumentException(
                        "endpoint `%1$s` has no scheme: write https://%1$s, or http://%1$s to send the access token unencrypted"
                                .formatted(endpoint.host() + ":" + endpoint.port()));
            }
            return new Node(scheme != null ? scheme : "http", endpoint.host(), endpoint.port(), mustStayLocal);
        }).toList();
    }

    private static boolean hasProxy(PalisadeClient.Builder options, Endpoint endpoint) {
        if (options.httpClient == null) {
            return options.proxy != null;
        }
        ProxySelector selector = options.httpClient.proxy().orElseGet(ProxySelector::getDefault);
        URI url = URI.create("http://" + endpoint.host() + ":" + endpoint.port());
        return selector != null && selector.select(url).stream().anyMatch(proxy -> proxy.type() != Proxy.Type.DIRECT);
    }

    private static String variable(Map<String, String> environment, String name) {
        String value = environment.get("PALISADE_" + name);
        return value == null || TextFile.trim(value).isEmpty() ? null : TextFile.trim(value);
    }

    /** Reads a variable that names a file or a cluster. The error leaves out the value, which may be a secret. */
    private static String name(Map<String, String> environment, String variable) {
        String name = variable(environment, variable);
        if (name != null && TextFile.isQuoted(name)) {
            throw new IllegalArgumentException("write PALISADE_" + variable + " without quotes");
        }
        return name;
    }

    private static Path path(Map<String, String> environment, String variable) {
        String value = name(environment, variable);
        return value == null ? null : Path.of(value);
    }
}
