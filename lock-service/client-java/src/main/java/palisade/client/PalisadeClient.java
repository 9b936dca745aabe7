package palisade.client;

import java.net.InetAddress;
import java.net.URLEncoder;
import java.net.UnknownHostException;
import java.net.http.HttpClient;
import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import java.time.Duration;
import java.util.LinkedHashMap;
import java.util.Collection;
import java.util.Collections;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Objects;
import java.util.function.Consumer;
import javax.net.ssl.SSLContext;

/**
 * A client of one cluster. Make one for the whole process. Any number of threads, also virtual threads, may share it.
 *
 * <pre>{@code
 * var client = PalisadeClient.of("http://n1:7101,http://n2:7101,http://n3:7101");
 * try (var lock = client.lock("invoices").acquire()) {  // waits, and renews in the background
 *     work(lock.token());
 * }
 * }</pre>
 *
 * <p>A request runs in the caller's thread, on one of the client's own connections. An interrupt resets that connection.
 * The client closes idle connections in {@link #close}, after 30 s, and when a request to their node fails.
 *
 * <p>While it has locks, the client keeps about ten threads, and one for each {@code onLost} listener, up to 16. So it renews its
 * locks and reports losses even if the process can start no more threads.
 *
 * <p>The {@code System.Logger} named {@code palisade.client} logs warnings about lost locks and background errors.
 */
public class PalisadeClient implements AutoCloseable {
    final Cluster cluster;
    final String owner;
    final Consumer<Observation> observer;
    final Traces traces = new Traces();
    final ThreadLocal<Map<String, FencedLock.Hold>> fencedHolds = new ThreadLocal<>();

    PalisadeClient(Builder options) {
        cluster = new Cluster(options);
        observer = options.observer;
        owner = options.owner != null ? options.owner : hostName() + ":" + ProcessHandle.current().pid();
    }

    private static String hostName() {
        try {
            return InetAddress.getLocalHost().getHostName();
        } catch (UnknownHostException noAddress) {
            return "java";
        }
    }

    /**
     * Creates a client. It does not connect yet.
     *
     * <p>Give the addresses of the nodes, such as {@code http://n1:7101}, as separate arguments or separated by commas.
     * Every node can answer every request. Without arguments, the client uses the cluster that the environment
     * variables name, or else the cluster of {@code palisade login}, with its access token and CA.
     *
     * <p>An address without a scheme uses {@code https} if there is a CA or an {@code sslContext}. Otherwise it uses
     * {@code http}, but is rejected if that would send an access token to another machine.
     */
    public static PalisadeClient of(String... endpoints) {
        return builder(endpoints).build();
    }

    /** Like {@link #of}, with options. */
    public static Builder builder(String... endpoints) {
        return new Builder(endpoints);
    }

    /** Prepares a request for a lock. Call {@link LockRequest#acquire} to acquire the lock. */
    public LockRequest lock(String name) {
        return new LockRequest(this, Collections.singletonList(name), false);
    }

    /**
     * Like {@link #lock}, but the request gets exactly one of up to 1,024 locks: the first that is free, or else the
     * first that becomes free. Use {@link LockRequest#acquire}, whose {@link HeldLock#name} tells which.
     */
    public LockRequest lockOneOf(Collection<String> names) {
        if (names.isEmpty()) {
            throw new IllegalArgumentException("lockOneOf needs at least one name");
        }
        return new LockRequest(this, names, true);
    }

    /** Returns the current holders of a lock. If the lock is used for an election, the first holder is the leader. */
    public List<Holder> holders(String name) throws InterruptedException {
        return Json.objects(view(name).get("holders")).stream().map(Holder::of).toList();
    }

    Map<String, Object> view(String name) throws InterruptedException {
        return call("/v1/locks?name=" + encoded(name), null).answer();
    }

    /**
     * Checks whether the lock is still held with this fencing token. The result can be out of date when you use it,
     * so a resource is safe only if it checks fencing tokens itself.
     */
    public Fence fence(String name, long token) throws InterruptedException {
        Map<String, Object> reply = call("/v1/fence?lock=" + encoded(name) + "&token=" + token, null).answer();
        return Fence.valueOf(Json.text(reply, "verdict").toUpperCase(Locale.ROOT));
    }

    /** Returns the holds that {@link LockRequest#once} and {@link LockRequest#record} have recorded for a lock. */
    public History history(String name) throws InterruptedException {
        return history(name, null);
    }

    /** Like {@link #history(String)}, but returns only the attempts of one run, and its state. */
    public History history(String name, String run) throws InterruptedException {
        String query = "lock=" + encoded(name) + (run == null ? "" : "&run=" + encoded(run));
        return History.of(call("/v1/history?" + query, null).answer());
    }

    /** The events of one lock. */
    public Watch watch(String name) {
        return new Watch(cluster, "lock=" + encoded(name));
    }

    /** The events of all locks whose names begin with {@code prefix}, which may be empty. */
    public Watch watchPrefix(String prefix) {
        return new Watch(cluster, "prefix=" + encoded(prefix));
    }

    /**
     * Ends all waits for locks, and reports all held locks as lost. Then waits until their holders have closed them and the
     * releases are done. If no lock is released for 3 s, it logs how many are left, and these become free after their TTL.
     * The client's connections close as soon as no request is in flight.
     *
     * <p>Waits and elections throw {@code IllegalStateException}. Close each {@code Watch} yourself, or it continues
     * until its connection breaks.
     */
    @Override
    public void close() {
        cluster.close();
    }

    Call call(String path, Map<String, Object> body) {
        return new Call(cluster, path, body);
    }

    Lease newLease(LockRequest request) {
        if (cluster.isClosed) {
            throw new IllegalStateException("the client is closed");
        }
        return new Lease(cluster, request);
    }

    static String encoded(String text) {
        return URLEncoder.encode(text, StandardCharsets.UTF_8);
    }

    /** The options of a client. */
    public static final class Builder {
        final String[] endpoints;
        String token;
        Path tokenFile;
        Path ca;
        Path certificate;
        Path key;
        SSLContext sslContext;
        HttpClient httpClient;
        String proxy;
        boolean isDirect;
        final Map<String, String> headers = new LinkedHashMap<>();
        String pathPrefix;
        Consumer<Observation> observer = observation -> {};
        String owner;
        long timeout = 5_000;

        private Builder(String... endpoints) {
            this.endpoints = endpoints;
        }

        /** The access token, for clusters with an {@code --auth-file}. */
        public Builder token(String text) {
            token = text;
            return this;
        }

        /** A file that contains the access token. You can replace the file at any time. */
        public Builder tokenFile(Path file) {
            tokenFile = file;
            return this;
        }

        /**
         * A PEM file with the certificate authorities to trust for {@code https}. By default, Java's trust store is
         * used. The client reads the file again if it cannot verify a node's certificate.
         */
        public Builder ca(Path file) {
            ca = file;
            return this;
        }

        /** A PEM file with the client certificate and its chain, for a gateway that asks for one. */
        public Builder certificate(Path file) {
            certificate = file;
            return this;
        }

        /** A PEM file with the private key of the {@link #certificate}, unless that file contains the key too. */
        public Builder key(Path file) {
            key = file;
            return this;
        }

        /** Your own TLS settings, instead of {@link #ca}, {@link #certificate} and {@link #key}. */
        public Builder sslContext(SSLContext context) {
            sslContext = context;
            return this;
        }

        /**
         * Sends all requests through this proxy: {@code http://[user:password@]host:port}. By default, the client uses
         * the JVM's proxy, if there is one, only for nodes to which it cannot connect directly.
         *
         * <p>Such a node must pass a health check through the JVM's proxy ({@code -Dhttp.proxyHost},
         * {@code ProxySelector}). This can delay the first call by a little over a second, and the choice stays until a
         * request fails. With {@code http} endpoints, a proxy sees the access token.
         */
        public Builder proxy(String url) {
            proxy = url;
            return this;
        }

        /** Always connects directly, even if the JVM has a proxy. */
        public Builder noProxy() {
            isDirect = true;
            return this;
        }

        /** Adds headers to every request. */
        public Builder headers(Map<String, String> values) {
            headers.putAll(values);
            return this;
        }

        /** The path under which a gateway serves the API, such as {@code /locks}. */
        public Builder pathPrefix(String path) {
            pathPrefix = path;
            return this;
        }

        /**
         * Sends all requests with your HTTP client, which decides about TLS, proxies and DNS. It must not follow
         * redirects. {@link PalisadeClient#close} does not close it. The client cannot replace it if its idle
         * connections are dead, so set {@code -Djdk.httpclient.keepalive.timeout} below your firewall's idle timeout.
         * Give it an executor whose threads are already started, or renewals fail when the process is at its limit of threads.
         *
         * <p>It needs more CPU than the default, and a platform thread for each request. It also cannot reset the connection
         * of an abandoned request, which can therefore arrive minutes late.
         */
        public Builder httpClient(HttpClient client) {
            httpClient = client;
            return this;
        }

        /**
         * Sets a listener that is told of every wait, grant, release and loss, for example for metrics. It runs in the
         * thread that acquires or releases the lock, and for a loss in a background thread. Its exceptions are logged.
         */
        public Builder observer(Consumer<Observation> listener) {
            observer = Objects.requireNonNull(listener, "observer");
            return this;
        }

        /** A name that shows people who holds the locks. By default, it is the host name and the process id. */
        public Builder owner(String name) {
            owner = name;
            return this;
        }

        /**
         * How long a call may take without an answer, including retries; 5 s by default. The wait for a lock does not
         * count.
         */
        public Builder timeout(Duration time) {
            if (time.isNegative() || time.isZero()) {
                throw new IllegalArgumentException("the timeout must be longer than zero");
            }
            timeout = time.toMillis();
            return this;
        }

        /** Creates the client. It does not connect yet. */
        public PalisadeClient build() {
            return new PalisadeClient(this);
        }
    }
}
