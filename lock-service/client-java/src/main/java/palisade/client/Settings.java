package palisade.client;

import java.nio.file.Path;
import java.util.List;
import java.util.Map;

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
            return new Settings(Node.parseAll(options.endpoints), options.token, options.tokenFile, options.ca, null);
        }
        String endpoints = variable(environment, "ENDPOINTS");
        List<Node> nodes = endpoints == null ? null : Node.parseAll(endpoints);
        StoredClusters stored = StoredClusters.read(environment);
        String name = variable(environment, "CLUSTER") == null && nodes == null ? stored.current() : variable(environment, "CLUSTER");
        if (name == null && nodes == null) {
            throw new IllegalArgumentException(
                    "no endpoints: name the cluster's nodes, set PALISADE_ENDPOINTS, or run `palisade login`");
        }
        // A stored access token only goes to the cluster for which it was stored.
        StoredClusters.Cluster cluster = name == null ? stored.containing(nodes) : stored.named(name);
        if (nodes != null && name != null && !cluster.has(nodes)) {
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
        return new Settings(nodes != null ? nodes : cluster.nodes(), token, tokenFile,
                isStored ? stored.file() : ca, isStored ? cluster.pem() : null);
    }

    private static String variable(Map<String, String> environment, String name) {
        String value = environment.get("PALISADE_" + name);
        return value == null || TextFile.trim(value).isEmpty() ? null : TextFile.trim(value);
    }

    private static Path path(Map<String, String> environment, String name) {
        String value = variable(environment, name);
        return value == null ? null : Path.of(value);
    }
}
