package palisade.client;

import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;

/** The clusters that {@code palisade login} stored for this user. {@code current} may be null. */
record StoredClusters(Path file, Map<String, Cluster> clusters, String current) {
    /** A stored cluster. Its access token and the CAs to trust may be null. */
    record Cluster(List<Endpoint> endpoints, String token, byte[] pem) {
        static final Cluster NONE = new Cluster(List.of(), null, null);

        boolean has(List<Endpoint> some) {
            return some.stream().allMatch(endpoint -> endpoints.stream().anyMatch(endpoint::matches));
        }

        /** The scheme that is stored for this endpoint, or null. */
        String schemeOf(Endpoint endpoint) {
            return endpoints.stream().filter(endpoint::matches).findFirst().map(Endpoint::scheme).orElse(null);
        }
    }

    /**
     * Reads the file of {@code palisade login}. A missing or unreadable file counts as empty, because many services run
     * with the home directory of another user.
     */
    static StoredClusters read(Map<String, String> environment) {
        String config = environment.get("XDG_CONFIG_HOME");
        Path folder = config != null && Path.of(config).isAbsolute() ? Path.of(config)
                : Path.of(String.valueOf(environment.get("HOME")), ".config");
        Path file = folder.resolve("palisade").resolve("clusters.json");
        Map<String, Cluster> clusters = new TreeMap<>();
        String text;
        try {
            text = file.isAbsolute() ? TextFile.read(file, file.toString()) : "{}";
        } catch (IOException noFile) {
            text = "{}";
        }
        try {
            Map<String, Object> content = Json.object(Json.read(text));
            Json.object(content.get("clusters")).forEach((name, cluster) -> clusters.put(name, cluster(cluster)));
            return new StoredClusters(file, clusters, Json.text(content, "current"));
        } catch (IllegalArgumentException error) {
            // Drop the original error, because its message could quote the access token.
            throw new IllegalArgumentException(file + " is corrupt: remove it, and run `palisade login` again");
        }
    }

    private static Cluster cluster(Object value) {
        Map<String, Object> cluster = Json.object(value);
        String[] endpoints = cluster.get("endpoints") instanceof List<?> list
                ? list.stream().map(String::valueOf).toArray(String[]::new) : new String[0];
        String ca = Json.text(cluster, "ca");
        return new Cluster(Endpoint.parseAll(endpoints), Json.text(cluster, "token"),
                ca == null ? null : ca.getBytes(StandardCharsets.UTF_8));
    }

    Cluster named(String name) {
        if (!clusters.containsKey(name)) {
            throw new IllegalArgumentException("there is no cluster \"" + name + "\" in " + file
                    + "; `palisade login` has stored " + clusters.keySet());
        }
        return clusters.get(name);
    }

    /** Returns the stored cluster that has all these endpoints, or else {@link Cluster#NONE}. */
    Cluster containing(List<Endpoint> endpoints) {
        return clusters.values().stream().filter(cluster -> cluster.has(endpoints)).findFirst().orElse(Cluster.NONE);
    }
}
