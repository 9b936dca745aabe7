package palisade.client;

import static palisade.client.BootClock.now;

import java.io.UncheckedIOException;
import java.net.InetSocketAddress;
import java.net.ProxySelector;
import java.net.http.HttpClient;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.WeakHashMap;
import javax.net.ssl.SSLParameters;

/**
 * The JDK's HTTP client for all clients of Palisade with equal settings. An HTTP client has a thread and connections
 * until it is garbage-collected, and Java 17 cannot close one. So they are shared, and replaced only sparingly.
 */
final class SharedClient {
    private static final System.Logger LOG = System.getLogger("palisade.client");
    private static final Duration CONNECT_TIMEOUT = Duration.ofSeconds(2);
    /** How old an HTTP client must be to be replaced, in milliseconds: usually, and after many recent replacements. */
    private static final long MIN_AGE = 1_000;
    private static final long MIN_AGE_AFTER_MANY = 60_000;
    private static final int MANY = 16;
    private static final long RECENT = 600_000;
    private static final Map<SharedClient, Key> IN_USE = new WeakHashMap<>();

    /**
     * The settings of an HTTP client. {@code proxy} is null for direct connections. {@code tlsName} is the name that
     * the server's certificate must have, or null for the host of each URL.
     */
    record Key(Tls tls, InetSocketAddress proxy, String tlsName) {}

    private final Key key;
    private volatile HttpClient current;
    private long builtAt = now();
    /** When each server last answered the current HTTP client. It may have idle connections to them. */
    private final Map<String, Long> answeredAt = new HashMap<>();
    /** The times of the recent replacements. */
    private final List<Long> replacements = new ArrayList<>();

    private SharedClient(Key key) {
        this.key = key;
        current = build();
    }

    static synchronized SharedClient of(Key key) {
        for (Map.Entry<SharedClient, Key> entry : IN_USE.entrySet()) {
            if (entry.getValue().equals(key)) {
                return entry.getKey();
            }
        }
        SharedClient client = new SharedClient(key);
        IN_USE.put(client, key);
        return client;
    }

    HttpClient current() {
        return current;
    }

    synchronized void recordAnswer(HttpClient used, String origin) {
        if (used == current) {
            answeredAt.put(origin, now());
        }
    }

    /**
     * Replaces the HTTP client, unless it is too young. Its other idle connections may be dead too, or its thread may
     * have died, and nothing else mends that. Requests that are under way continue on the old one.
     */
    synchronized void recordFailure(HttpClient used, String origin) {
        Long lastAnswer = answeredAt.get(origin);
        if (lastAnswer != null && now() - lastAnswer < MIN_AGE) {
            return; // Other requests get through. On a busy machine, new connections would only add to the load.
        }
        replacements.removeIf(time -> time < now() - RECENT);
        int recent = replacements.size();
        // If the server has never answered this HTTP client, it is probably just down.
        long minAge = lastAnswer == null ? MIN_AGE << Math.min(recent, 8)
                : recent < MANY ? MIN_AGE : MIN_AGE_AFTER_MANY;
        if (used == current && now() - builtAt >= minAge) {
            try {
                current = build();
                answeredAt.clear();
                replacements.add(now());
            } catch (UncheckedIOException | InternalError | OutOfMemoryError error) {
                // There are too many files or threads. The caller must still learn what became of its request.
                LOG.log(System.Logger.Level.WARNING, "cannot replace the HTTP client", error);
            }
            builtAt = now();
        }
    }

    private HttpClient build() {
        // Without this, a system property that is meant for other HTTP clients can turn off the check of the name.
        SSLParameters parameters = key.tls().context().getDefaultSSLParameters();
        parameters.setEndpointIdentificationAlgorithm("HTTPS");
        HttpClient.Builder builder = HttpClient.newBuilder()
                .connectTimeout(CONNECT_TIMEOUT)
                .proxy(key.proxy() == null ? HttpClient.Builder.NO_PROXY : ProxySelector.of(key.proxy()))
                .sslContext(key.tls().context())
                .sslParameters(parameters);
        if (key.tlsName() != null) {
            NamedTls.configure(builder, key.tls().context(), parameters, key.tlsName());
        }
        return builder.build();
    }
}
