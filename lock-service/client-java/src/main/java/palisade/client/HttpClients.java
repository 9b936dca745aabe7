package palisade.client;

import java.net.InetSocketAddress;
import java.net.ProxySelector;
import java.net.http.HttpClient;
import java.time.Duration;
import java.util.Map;
import java.util.WeakHashMap;

/**
 * Makes the JDK's HTTP clients. Each has a thread and connections until it is garbage-collected, and Java 17 cannot
 * close one. So clients of Palisade with equal settings share one, and nothing piles up if a program makes many.
 */
final class HttpClients {
    private static final Duration CONNECT_TIMEOUT = Duration.ofSeconds(2);
    private static final Map<HttpClient, Key> IN_USE = new WeakHashMap<>();

    /**
     * The settings of an HTTP client. {@code proxy} is null for direct connections. {@code tlsName} is the name that
     * the server's certificate must have, or null for the host of each URL.
     */
    record Key(Tls tls, InetSocketAddress proxy, String tlsName) {}

    private HttpClients() {}

    static synchronized HttpClient get(Key key) {
        for (Map.Entry<HttpClient, Key> entry : IN_USE.entrySet()) {
            if (entry.getValue().equals(key)) {
                return entry.getKey();
            }
        }
        HttpClient.Builder builder = HttpClient.newBuilder()
                .connectTimeout(CONNECT_TIMEOUT)
                .proxy(key.proxy() == null ? HttpClient.Builder.NO_PROXY : ProxySelector.of(key.proxy()))
                .sslContext(key.tls().context());
        if (key.tlsName() != null) {
            NamedTls.configure(builder, key.tls().context(), key.tlsName());
        }
        HttpClient client = builder.build();
        IN_USE.put(client, key);
        return client;
    }
}
