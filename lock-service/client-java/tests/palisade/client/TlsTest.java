package palisade.client;

import static java.time.Duration.ofMillis;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTimeoutPreemptively;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static palisade.client.TestCluster.TEST_TIMEOUT;
import static palisade.client.TestCluster.eventually;

import com.sun.net.httpserver.HttpsConfigurator;
import com.sun.net.httpserver.HttpsExchange;
import com.sun.net.httpserver.HttpsParameters;
import com.sun.net.httpserver.HttpsServer;
import java.lang.reflect.Proxy;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executors;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.logging.Logger;
import javax.net.ssl.ExtendedSSLSession;
import javax.net.ssl.SNIHostName;
import javax.net.ssl.SNIServerName;
import javax.net.ssl.SSLContext;
import javax.net.ssl.SSLParameters;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** Tests with a gateway that wants a client certificate. Its own certificate is for a.test and 127.0.0.1. */
class TlsTest {
    @TempDir
    static Path folder;
    private static HttpsServer gateway;
    private static SSLContext tls;
    private static int port;
    private static volatile List<SNIServerName> requestedNames;
    private static volatile String requestedHost;

    @BeforeAll
    static void start() throws Exception {
        openssl("ecparam -name prime256v1 -genkey -out ec.key");
        openssl("genrsa -traditional -out rsa.key 2048");
        openssl("genpkey -algorithm ed25519 -out ed.key");
        openssl("pkey -in ec.key -out pkcs8.key");
        openssl("pkey -in ec.key -aes128 -passout pass:sesame -out encrypted.key");
        String all = "";
        for (String name : List.of("ec", "rsa", "ed")) {
            openssl("req -x509 -subj /CN=" + name + " -addext subjectAltName=DNS:a.test,IP:127.0.0.1 -key " + name
                    + ".key -out " + name + ".crt");
            all += Files.readString(file(name + ".crt"));
        }
        Files.writeString(file("ca.crt"), all);
        Files.writeString(file("both.pem"), Files.readString(file("pkcs8.key")) + Files.readString(file("ec.crt")));
        tls = SSLContext.getInstance("TLS");
        tls.init(ClientKey.managers(Trust.read("certificate", file("ec.crt"), null), file("pkcs8.key")),
                Trust.managers(Trust.read("ca", file("ca.crt"), null)), null);
        gateway = HttpsServer.create(new InetSocketAddress("127.0.0.1", 0), 0);
        gateway.setExecutor(Executors.newCachedThreadPool(Cluster.daemon("gateway")));
        gateway.setHttpsConfigurator(new HttpsConfigurator(tls) {
            @Override
            public void configure(HttpsParameters connection) {
                SSLParameters parameters = tls.getDefaultSSLParameters();
                parameters.setNeedClientAuth(true);
                connection.setSSLParameters(parameters);
            }
        });
        gateway.createContext("/", exchange -> {
            try (exchange) {
                requestedNames = ((ExtendedSSLSession) ((HttpsExchange) exchange).getSSLSession())
                        .getRequestedServerNames();
                requestedHost = exchange.getRequestHeaders().getFirst("host");
                exchange.sendResponseHeaders(200, RawServer.FREE.length());
                exchange.getResponseBody().write(RawServer.FREE.getBytes(StandardCharsets.UTF_8));
            }
        });
        gateway.start();
        port = gateway.getAddress().getPort();
    }

    @AfterAll
    static void stop() {
        gateway.stop(0);
    }

    private static Path file(String name) {
        return folder.resolve(name);
    }

    private static void openssl(String arguments) throws Exception {
        openssl(folder, arguments);
    }

    static void openssl(Path folder, String arguments) throws Exception {
        Process process = new ProcessBuilder(("openssl " + arguments).split(" ")).directory(folder.toFile())
                .redirectErrorStream(true).start();
        String output = new String(process.getInputStream().readAllBytes(), StandardCharsets.UTF_8);
        assertEquals(0, process.waitFor(), output);
    }

    private static PalisadeClient.Builder client(String host) {
        return PalisadeClient.builder("https://" + host + ":" + port).timeout(ofMillis(TEST_TIMEOUT));
    }

    private static PalisadeClient.Builder trusting(String host) {
        return client(host).ca(file("ca.crt"));
    }

    @Test
    void certificate_works_with_every_usual_kind_of_key() throws Exception {
        for (String name : List.of("ec", "rsa", "ed")) {
            trusting("127.0.0.1").certificate(file(name + ".crt")).key(file(name + ".key")).build().holders("a");
        }
        client("127.0.0.1").sslContext(tls).build().holders("a");
    }

    @Test
    void build_refuses_a_key_that_is_missing_encrypted_or_foreign() throws Exception {
        openssl("ecparam -name prime256v1 -genkey -out other.key");
        for (String[] row : new String[][] {{"ec.crt", "no private key"}, {"encrypted.key", "needs a password"},
                {"rsa.key", "does not belong"}, {"other.key", "does not belong"}}) {
            var options = trusting("a.test").certificate(file("ec.crt")).key(file(row[0]));
            String message = assertThrows(IllegalArgumentException.class, options::build).getMessage();
            assertTrue(message.startsWith("key: ") && message.contains(row[1]), message);
        }
    }

    @Test
    void the_last_address_is_checked_against_the_name() throws Exception {
        PalisadeClient right = trusting("a.test").certificate(file("both.pem")).build();
        PalisadeClient wrong = trusting("b.test").certificate(file("both.pem")).build();
        for (PalisadeClient client : List.of(right, wrong)) {
            client.cluster.names.resolver = host -> InetAddress.getAllByName("127.0.0.1");
        }
        right.holders("a");
        assertEquals("a.test:" + port, requestedHost);
        assertEquals(List.of(new SNIHostName("a.test")), requestedNames);
        // The certificate is valid for the address, but that must not be enough.
        String message = assertThrows(UnavailableException.class, () -> wrong.holders("a")).getMessage();
        assertTrue(message.contains("its certificate is not accepted") && message.contains("b.test"), message);
    }

    @Test
    void a_rejected_certificate_is_reported_although_another_address_refuses_connections() throws Exception {
        try (var client = trusting("b.test").certificate(file("both.pem")).build()) {
            client.cluster.names.resolver = _ -> new InetAddress[] {InetAddress.ofLiteral("127.0.0.1"), InetAddress.ofLiteral("127.0.0.2")};
            String message = assertThrows(UnavailableException.class, () -> client.holders("a")).getMessage();
            assertTrue(message.contains("its certificate is not accepted"), message);
        }
    }

    /** Makes a client that trusts another CA than the gateway's, until it has read {@code ca}. */
    private static PalisadeClient reloading(Path ca) throws Exception {
        var trust = new ReloadingTrust(ca, Trust.read("ca", file("rsa.crt"), null), null, new Threads());
        return client("127.0.0.1").sslContext(trust.context()).timeout(ofMillis(2_000)).build();
    }

    @Test
    void a_ca_file_that_hangs_blocks_no_request() throws Exception {
        var mount = new CompletableFuture<Void>();
        var reads = new AtomicInteger();
        Path hung = (Path) Proxy.newProxyInstance(Path.class.getClassLoader(), new Class<?>[] {Path.class}, (_, _, _) -> {
            reads.incrementAndGet();
            mount.join();
            throw new IllegalStateException("the test is over");
        });
        try (var client = reloading(hung)) {
            assertTimeoutPreemptively(ofMillis(TEST_TIMEOUT), () -> eventually("it names the cause", () ->
                    assertThrows(UnavailableException.class, () -> client.holders("a")).getMessage().contains("CA file")));
            assertEquals(1, reads.get());
        } finally {
            mount.complete(null);
        }
    }

    @Test
    void a_logger_that_hangs_at_a_missing_ca_file_blocks_no_request() throws Exception {
        var output = new CompletableFuture<Void>();
        var warning = new CompletableFuture<String>();
        Logger logger = Logger.getLogger("palisade.client");
        logger.setFilter(record -> {
            if (record.getMessage().contains("missing.crt")) {
                warning.complete(record.getMessage());
                output.join();
            }
            return true;
        });
        try (var client = reloading(file("missing.crt"))) {
            assertTimeoutPreemptively(ofMillis(TEST_TIMEOUT), () -> {
                eventually("it is rejected", () -> assertThrows(UnavailableException.class, () -> client.holders("a")).isUntrusted);
                assertTrue(warning.get().startsWith("the CA file cannot be read again"));
            });
        } finally {
            logger.setFilter(null);
            output.complete(null);
        }
    }

    @Test
    void a_wrong_name_is_refused_through_a_proxy() throws Exception {
        try (var proxy = new RawServer((head, connection) -> RawServer.tunnel(connection, port))) {
            var client = trusting("b.test").certificate(file("both.pem")).proxy(proxy.url).build();
            String message = assertThrows(UnavailableException.class, () -> client.holders("a")).getMessage();
            assertTrue(message.contains("its certificate is not accepted"), message);
        }
    }
}
