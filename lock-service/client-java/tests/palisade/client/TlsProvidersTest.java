package palisade.client;

import static java.time.Duration.ofMillis;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static palisade.client.TestCluster.TEST_TIMEOUT;

import com.sun.net.httpserver.HttpsConfigurator;
import com.sun.net.httpserver.HttpsParameters;
import com.sun.net.httpserver.HttpsServer;
import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.Provider;
import java.security.Security;
import java.util.List;
import java.util.concurrent.Executors;
import java.util.concurrent.atomic.AtomicInteger;
import javax.net.ssl.SSLContext;
import javax.net.ssl.SSLParameters;
import org.bouncycastle.jce.provider.BouncyCastleProvider;
import org.bouncycastle.jsse.provider.BouncyCastleJsseProvider;
import org.conscrypt.Conscrypt;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedClass;
import org.junit.jupiter.params.provider.ValueSource;

/** Tests that each security provider checks host names and CAs, also after the CA file has changed. */
@ParameterizedClass
@ValueSource(strings = {"JDK", "Conscrypt", "BouncyCastle"})
class TlsProvidersTest {
    private final List<Provider> providers;
    @TempDir
    Path folder;
    private Path ca;
    private Server named;
    private Server numbered;

    TlsProvidersTest(String provider) {
        providers = switch (provider) {
            case "Conscrypt" -> List.of(Conscrypt.newProvider());
            case "BouncyCastle" -> List.of(new BouncyCastleJsseProvider(), new BouncyCastleProvider());
            default -> List.of();
        };
    }

    /** A server with a CA of its own. It resumes TLS sessions, and closes each connection after one request. */
    private final class Server {
        final HttpsServer https = HttpsServer.create(new InetSocketAddress("127.0.0.1", 0), 0);
        final int port = https.getAddress().getPort();
        final AtomicInteger requests = new AtomicInteger();
        final String authority;

        Server(String names) throws Exception {
            String key = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes ";
            TlsTest.openssl(folder, key + "-subj /CN=ca" + port + " -keyout issuer.key -out issuer.crt");
            TlsTest.openssl(folder, key + "-subj /CN=node -CA issuer.crt -CAkey issuer.key -addext basicConstraints=CA:FALSE"
                    + " -addext subjectAltName=" + names + " -keyout node.key -out node.crt");
            authority = Files.readString(folder.resolve("issuer.crt"));
            SSLContext tls = SSLContext.getInstance("TLS", "SunJSSE");
            tls.init(ClientKey.managers(Trust.read("node", folder.resolve("node.crt"), null), folder.resolve("node.key")), null, null);
            https.setHttpsConfigurator(new HttpsConfigurator(tls) {
                @Override
                public void configure(HttpsParameters connection) {
                    // The JDK's TLS fails with the X25519 keys that Conscrypt generates for it.
                    SSLParameters parameters = tls.getDefaultSSLParameters();
                    parameters.setNamedGroups(new String[] {"secp256r1"});
                    connection.setSSLParameters(parameters);
                }
            });
            https.setExecutor(Executors.newCachedThreadPool(Cluster.daemon("server")));
            https.createContext("/", exchange -> {
                try (exchange) {
                    requests.incrementAndGet();
                    exchange.getResponseHeaders().set("connection", "close");
                    exchange.sendResponseHeaders(200, RawServer.FREE.length());
                    exchange.getResponseBody().write(RawServer.FREE.getBytes(StandardCharsets.UTF_8));
                }
            });
            https.start();
        }
    }

    @BeforeEach
    void start() throws Exception {
        named = new Server("DNS:a.test");
        numbered = new Server("IP:127.0.0.1");
        ca = Files.writeString(folder.resolve("ca.crt"), named.authority + numbered.authority);
        providers.forEach(provider -> Security.insertProviderAt(provider, 1));
    }

    @AfterEach
    void stop() {
        providers.forEach(provider -> Security.removeProvider(provider.getName()));
        named.https.stop(0);
        numbered.https.stop(0);
    }

    private PalisadeClient client(String host, Server server, RawServer proxy) {
        var client = PalisadeClient.builder(host + ":" + server.port).ca(ca).proxy(proxy == null ? null : proxy.url)
                .timeout(ofMillis(TEST_TIMEOUT)).build();
        client.cluster.names.resolver = _ -> InetAddress.getAllByName("127.0.0.1");
        return client;
    }

    private static void assertRejected(PalisadeClient client, Server server) {
        int before = server.requests.get();
        String message = assertThrows(UnavailableException.class, () -> client.holders("a")).getMessage();
        assertTrue(message.contains("its certificate is not accepted"), message);
        assertEquals(before, server.requests.get());
    }

    private void checkNames(RawServer toNamed, RawServer toNumbered) throws Exception {
        try (var wrongAddress = client("127.0.0.1", named, toNamed); var wrongName = client("b.test", named, toNamed);
                var onlyAddress = client("a.test", numbered, toNumbered);
                var rightName = client("a.test", named, toNamed); var rightAddress = client("127.0.0.1", numbered, toNumbered)) {
            assertRejected(wrongAddress, named);
            assertRejected(wrongName, named);
            assertRejected(onlyAddress, numbered);
            rightName.holders("a");
            rightAddress.holders("a");
        }
    }

    @Test
    void only_a_certificate_for_the_host_is_accepted() throws Exception {
        checkNames(null, null);
    }

    @Test
    void only_a_certificate_for_the_host_is_accepted_through_a_proxy() throws Exception {
        try (var toNamed = new RawServer((_, connection) -> RawServer.tunnel(connection, named.port));
                var toNumbered = new RawServer((_, connection) -> RawServer.tunnel(connection, numbered.port))) {
            checkNames(toNamed, toNumbered);
        }
    }

    @Test
    void the_host_is_checked_with_a_new_ca_too() throws Exception {
        Files.writeString(ca, numbered.authority);
        try (var wrong = client("b.test", named, null); var right = client("a.test", named, null)) {
            Files.writeString(ca, named.authority);
            assertRejected(wrong, named);
            right.holders("a");
        }
    }

    @Test
    void a_removed_ca_is_not_trusted_through_a_resumed_session() throws Exception {
        Server next = new Server("IP:127.0.0.1");
        try (var client = PalisadeClient.builder("127.0.0.1:" + numbered.port, "127.0.0.1:" + next.port).ca(ca).build()) {
            Node removed = client.cluster.nodes.getFirst();
            Transport transport = client.cluster.transport;
            transport.send(removed, Transport.HEALTH_CHECK, TEST_TIMEOUT);
            Files.writeString(ca, next.authority);
            transport.send(client.cluster.nodes.getLast(), Transport.HEALTH_CHECK, TEST_TIMEOUT);
            assertThrows(IOException.class, () -> transport.send(removed, Transport.HEALTH_CHECK, TEST_TIMEOUT));
            assertEquals(1, numbered.requests.get());
        } finally {
            next.https.stop(0);
        }
    }
}
