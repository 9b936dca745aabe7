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
import java.util.concurrent.Executor;
import java.util.function.LongSupplier;
import java.util.function.Supplier;
import javax.net.ssl.SSLContext;
import javax.net.ssl.SSLParameters;

/**
 * The JDK's HTTP client that one client of Palisade has built for itself. It is replaced if its connections may be dead,
 * or were verified with CAs that have since been replaced.
 *
 * <p>Each request borrows it. It is closed only while nobody has borrowed it, so closing neither waits nor aborts a
 * request. A later request gets a new one. All times are in milliseconds.
 */
final class OwnClient {
    private static final System.Logger LOG = System.getLogger("palisade.client");
    private static final Duration CONNECT_TIMEOUT = Duration.ofSeconds(2);
    /** How old an HTTP client must be to be replaced: usually, and after many recent replacements. */
    private static final long MIN_AGE = 1_000;
    private static final long MIN_AGE_AFTER_MANY = 60_000;
    private static final int MANY = 16;
    private static final long RECENT = 600_000;
    private static final long IDLE_CHECK_INTERVAL = 1_000;

    /**
     * The settings of an HTTP client. {@code proxy} is null for direct connections. {@code tlsName} is the name that
     * the server's certificate must have, or null for the host of each URL.
     */
    record Key(InetSocketAddress proxy, String tlsName) {}

    /** {@code client} stays open until the loan is closed. */
    record Loan(HttpClient client, Runnable giveBack) implements AutoCloseable {
        @Override
        public void close() {
            giveBack.run();
        }
    }

    private final Supplier<SSLContext> contexts;
    private final Executor threads;
    private final Key key;
    private final LongSupplier maxIdleTime;
    /** Null until a request needs one. */
    private HttpClient current;
    private SSLContext builtWith;
    private long builtAt;
    private long usedAt;
    /** The number of open loans of each HTTP client that has any. */
    private final Map<HttpClient, Integer> loans = new HashMap<>();
    /** When each server last answered the current HTTP client. It may have idle connections to them. */
    private final Map<String, Long> answeredAt = new HashMap<>();
    /** The times of the recent replacements. */
    private final List<Long> replacements = new ArrayList<>();

    OwnClient(Supplier<SSLContext> contexts, Executor threads, Key key, LongSupplier maxIdleTime) {
        this.contexts = contexts;
        this.threads = threads;
        this.key = key;
        this.maxIdleTime = maxIdleTime;
    }

    synchronized Loan borrow() throws Exchange.NotConnected {
        if (current == null) {
            replace();
        } else if (builtWith != contexts.get()) {
            replaceIfPossible();
        }
        HttpClient client = current;
        loans.merge(client, 1, Integer::sum);
        return new Loan(client, () -> giveBack(client));
    }

    private synchronized void giveBack(HttpClient client) {
        loans.compute(client, (_, count) -> count == 1 ? null : count - 1);
        usedAt = now();
        closeIfUnneeded(client);
    }

    synchronized void closeIfIdle() {
        if (current != null) {
            closeIfUnneeded(current);
        }
    }

    /** Returns whether the HTTP client is still the current one. */
    private synchronized boolean closeIfUnneeded(HttpClient client) {
        if (!loans.containsKey(client) && (client != current || now() - usedAt >= maxIdleTime.getAsLong())) {
            client.shutdown(); // Unlike close, it does not wait, for example for a cancelled lookup in DNS.
            current = client == current ? null : current;
        }
        return client == current;
    }

    /** Without this, each client that a program forgets to close would keep a thread until it is garbage-collected. */
    private void closeWhenIdle(HttpClient client) {
        try {
            do {
                Thread.sleep(IDLE_CHECK_INTERVAL);
            } while (closeIfUnneeded(client));
        } catch (InterruptedException nobodyDoesThis) {
            // The garbage collector closes it.
        }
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
        if (current == null || used != current) {
            return;
        }
        Long lastAnswer = answeredAt.get(origin);
        if (lastAnswer != null && now() - lastAnswer < MIN_AGE) {
            return; // Other requests get through. On a busy machine, new connections would only add to the load.
        }
        replacements.removeIf(time -> time < now() - RECENT);
        int recent = replacements.size();
        // If the server has never answered this HTTP client, it is probably just down.
        long minAge = lastAnswer == null ? MIN_AGE << Math.min(recent, 8)
                : recent < MANY ? MIN_AGE : MIN_AGE_AFTER_MANY;
        if (now() - builtAt >= minAge && replaceIfPossible()) {
            replacements.add(now());
        }
    }

    /** Keeps the current HTTP client if the process has no thread or file to spare, because renewals depend on it. */
    private boolean replaceIfPossible() {
        HttpClient old = current;
        try {
            replace();
        } catch (Exchange.NotConnected error) {
            LOG.log(System.Logger.Level.WARNING, "cannot replace the HTTP client: " + error.getMessage());
            return false;
        }
        closeIfUnneeded(old);
        return true;
    }

    private void replace() throws Exchange.NotConnected {
        try {
            SSLContext tls = contexts.get();
            HttpClient client = build(tls);
            Thread.ofVirtual().name("palisade-idle").start(() -> closeWhenIdle(client));
            builtWith = tls;
            current = client;
            answeredAt.clear();
        } catch (UncheckedIOException | InternalError | OutOfMemoryError tooManyFilesOrThreads) {
            throw new Exchange.NotConnected(tooManyFilesOrThreads);
        } finally {
            builtAt = now();
            usedAt = builtAt;
        }
    }

    private HttpClient build(SSLContext tls) {
        // Without this, a system property that is meant for other HTTP clients can turn off the check of the name.
        SSLParameters parameters = tls.getDefaultSSLParameters();
        parameters.setEndpointIdentificationAlgorithm("HTTPS");
        HttpClient.Builder builder = HttpClient.newBuilder()
                .executor(threads)
                .connectTimeout(CONNECT_TIMEOUT)
                .proxy(key.proxy() == null ? HttpClient.Builder.NO_PROXY : ProxySelector.of(key.proxy()))
                .sslContext(tls)
                .sslParameters(parameters);
        if (key.tlsName() != null) {
            NamedTls.configure(builder, tls, parameters, key.tlsName());
        }
        return builder.build();
    }
}
