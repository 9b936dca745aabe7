package palisade.client;

import static java.time.Duration.ofHours;
import static java.time.Duration.ofMillis;
import static java.time.Duration.ofSeconds;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.Assertions.fail;
import static palisade.client.RawServer.FREE;
import static palisade.client.RawServer.response;
import static palisade.client.ScriptedNodes.GRANT;
import static palisade.client.TestCluster.TEST_TIMEOUT;
import static palisade.client.TestCluster.eventually;

import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.Proxy;
import java.net.ProxySelector;
import java.net.ServerSocket;
import java.net.SocketAddress;
import java.net.URI;
import java.net.http.HttpClient;
import java.nio.channels.SocketChannel;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.UnaryOperator;
import javax.net.ssl.SSLContext;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import palisade.client.ScriptedNodes.Answer;

/** Tests the options for proxies and gateways, the JVM's proxy, and waits behind a load balancer. */
class GatewaysTest {
    private static final String EVENT = "data: {\"type\":\"granted\",\"lock\":\"a\",\"position\":\"2.0\"}\n\n";
    private static final String BLOCKED = "{\"code\":\"blocked\"}";
    /** Nothing listens here. */
    private static final String DEAD = "http://127.0.0.1:1";

    private final ProxySelector jvmProxy = ProxySelector.getDefault();

    @AfterEach
    void restoreProxy() {
        ProxySelector.setDefault(jvmProxy);
    }

    private static RawServer node() throws Exception {
        return new RawServer((head, connection) -> response(200, head.contains("/v1/events") ? EVENT : FREE));
    }

    private static PalisadeClient.Builder client(String endpoints) {
        return PalisadeClient.builder(endpoints).timeout(ofMillis(TEST_TIMEOUT));
    }

    /** Returns the message with which the options are refused. */
    private static String refusal(UnaryOperator<PalisadeClient.Builder> options) {
        return assertThrows(IllegalArgumentException.class, () -> options.apply(client(DEAD)).build()).getMessage();
    }

    /** tests/clients/protocol has the options that all clients reject. */
    @Test
    void build_refuses_a_proxy_without_a_port_or_with_a_space() {
        for (String proxy : List.of("http://u:sesame@p", "http://u:sesame @p:1")) {
            assertTrue(refusal(builder -> builder.proxy(proxy)).matches("proxy: (?!.*sesame).*"), proxy);
        }
    }

    @Test
    void build_refuses_options_that_contradict_each_other() throws Exception {
        HttpClient own = HttpClient.newHttpClient();
        SSLContext tls = SSLContext.getDefault();
        Path file = Path.of("file");
        Map<String, UnaryOperator<PalisadeClient.Builder>> options = Map.of("ca", builder -> builder.ca(file),
                "certificate", builder -> builder.certificate(file), "key", builder -> builder.key(file),
                "proxy", builder -> builder.proxy(DEAD), "noProxy", PalisadeClient.Builder::noProxy,
                "sslContext", builder -> builder.sslContext(tls));
        options.forEach((name, option) ->
                assertEquals("the option " + name + " cannot be used together with httpClient",
                refusal(builder -> option.apply(builder).httpClient(own))));
        assertTrue(refusal(builder -> builder.sslContext(tls).ca(file))
                .contains("ca cannot be used together with sslContext"));
        assertTrue(refusal(builder -> builder.proxy(DEAD).noProxy()).contains("noProxy"));
        assertTrue(refusal(builder -> builder.key(file)).contains("needs certificate"));
        HttpClient following = HttpClient.newBuilder().followRedirects(HttpClient.Redirect.NORMAL).build();
        assertTrue(refusal(builder -> builder.httpClient(following)).contains("redirects"));
    }

    @Test
    void the_programs_http_client_is_used_and_stays_open() throws Exception {
        try (var proxy = node()) {
            HttpClient own = HttpClient.newBuilder().proxy(ProxySelector.of(proxy.address)).build();
            for (int round = 0; round < 2; round++) {
                try (var client = client(DEAD).httpClient(own).build()) {
                    assertEquals(List.of(), client.holders("a"));
                }
            }
            assertFalse(proxy.heads.get(0).contains("Upgrade"), proxy.heads.get(0));
        }
    }

    @Test
    void the_name_of_a_proxy_is_resolved_within_the_timeout() throws Exception {
        var dns = new CompletableFuture<InetAddress[]>();
        try (var proxy = node(); var client = client("my_node").proxy("http://proxy.test:" + proxy.address.getPort()).build()) {
            client.cluster.names.resolver = host -> host.equals("proxy.test") ? dns.join() : fail("a lookup of " + host);
            Node node = client.cluster.nodes.getFirst();
            assertThrows(Exchange.NotConnected.class, () -> client.cluster.transport.send(node, Transport.HEALTH_CHECK, 100));
            dns.complete(InetAddress.getAllByName("127.0.0.1"));
            assertEquals(List.of(), client.holders("a"));
        }
    }

    @Test
    void headers_for_a_proxy_do_not_reach_the_node() throws Exception {
        try (var node = node(); var client = node.client().headers(Map.of("Proxy-Authorization", "sesame")).build()) {
            client.holders("a");
            assertFalse(node.heads.toString().contains("sesame"));
        }
    }

    /** Gives the JVM a proxy for one endpoint only, because clients of earlier tests may still send requests. */
    private static void setJvmProxy(RawServer proxy, String endpoint) {
        ProxySelector.setDefault(new ProxySelector() {
            @Override
            public List<Proxy> select(URI uri) {
                boolean isOurs = uri.toString().equals(endpoint);
                return List.of(isOurs ? new Proxy(Proxy.Type.HTTP, proxy.address) : Proxy.NO_PROXY);
            }

            @Override
            public void connectFailed(URI uri, SocketAddress address, IOException error) {}
        });
    }

    @Test
    void the_jvms_proxy_gets_nothing_if_a_direct_connection_works() throws Exception {
        try (var proxy = node(); var node = node()) {
            setJvmProxy(proxy, node.url);
            try (var client = node.client().token("sesame").build(); var watch = client.watch("a")) {
                client.holders("a");
                watch.next();
            }
            assertEquals(List.of(), proxy.heads);
        }
    }

    @Test
    void the_jvms_proxy_gets_no_access_token_that_is_meant_for_this_machine() throws Exception {
        try (var proxy = node()) {
            setJvmProxy(proxy, DEAD);
            try (var client = client(DEAD.replace("http://", "")).token("sesame").timeout(ofMillis(1_500)).build()) {
                assertThrows(UnavailableException.class, () -> client.holders("a"));
            }
            assertEquals(List.of(), proxy.heads);
        }
    }

    @Test
    void own_tls_settings_imply_https_and_the_proxy_of_an_own_http_client_counts() throws Exception {
        var secure = client("a").token("sesame").sslContext(SSLContext.getDefault());
        assertEquals("https://a:7101", Settings.of(secure, Map.of()).nodes().getFirst().url);
        try (var proxied = HttpClient.newBuilder().proxy(ProxySelector.of(InetSocketAddress.createUnresolved("p", 1))).build();
                var direct = HttpClient.newBuilder().proxy(HttpClient.Builder.NO_PROXY).build()) {
            assertThrows(IllegalArgumentException.class, () -> client("localhost").token("sesame").httpClient(proxied).build());
            client("localhost").token("sesame").httpClient(direct).build().close();
        }
    }

    @Test
    void the_jvms_proxy_counts_for_an_own_http_client_without_one() throws Exception {
        try (var plain = HttpClient.newHttpClient()) {
            client("localhost").token("sesame").httpClient(plain).build().close(); // By default, the JVM exempts this machine.
        }
        ProxySelector.setDefault(ProxySelector.of(InetSocketAddress.createUnresolved("p", 1)));
        try (var proxied = HttpClient.newHttpClient()) {
            assertThrows(IllegalArgumentException.class, () -> client("localhost").token("sesame").httpClient(proxied).build());
        }
    }

    @Test
    void the_jvms_proxy_is_used_if_no_direct_connection_can_be_made() throws Exception {
        List<SocketChannel> queued = new ArrayList<>();
        try (var full = new ServerSocket(0, 1, InetAddress.getLoopbackAddress())) {
            // Once the listener's queue is full, the system drops further packets silently.
            for (int number = 0; number < 5; number++) {
                queued.add(SocketChannel.open());
                queued.get(number).configureBlocking(false);
                queued.get(number).connect(full.getLocalSocketAddress());
            }
            for (String endpoint : List.of("http://127.0.0.1:" + full.getLocalPort(), "http://n2.invalid:7101", DEAD)) {
                try (var proxy = node(); var client = client(endpoint).build(); var watch = client.watch("a")) {
                    setJvmProxy(proxy, endpoint);
                    assertThrows(UnavailableException.class, () ->
                            client(endpoint).noProxy().timeout(ofMillis(200)).build().holders("a"));
                    assertEquals(List.of(), client.holders("a"));
                    assertEquals("granted", watch.next().type());
                    assertEquals(proxy.address,
                            client.cluster.transport.routes.to(client.cluster.nodes.get(0), 0).proxy());
                }
            }
        } finally {
            for (SocketChannel channel : queued) {
                channel.close();
            }
        }
    }

    @Test
    void the_system_properties_name_an_http_proxy_but_no_socks_proxy() throws Exception {
        try (var proxy = node(); var node = node()) {
            Map<String, String> properties = Map.of("http.proxyHost", "127.0.0.1",
                    "http.proxyPort", "" + proxy.address.getPort(),
                    "socksProxyHost", "127.0.0.1", "socksProxyPort", "1");
            System.getProperties().putAll(properties);
            try {
                client("n1.invalid").build().holders("a");
                System.clearProperty("http.proxyHost");
                node.client().build().holders("a");
            } finally {
                properties.keySet().forEach(System::clearProperty);
            }
        }
    }

    @Test
    void the_jvms_proxy_gets_no_access_token_if_it_does_not_reach_the_node() throws Exception {
        try (var proxy = new RawServer((head, connection) -> response(403, BLOCKED));
                var client = client(DEAD).token("sesame").timeout(ofMillis(500)).build()) {
            setJvmProxy(proxy, DEAD);
            assertFalse(assertThrows(UnavailableException.class, () -> client.lock("a").acquire()).maybeApplied());
            eventually("the proxy is asked", () -> !proxy.heads.isEmpty());
            assertFalse(proxy.heads.toString().contains("sesame"));
        }
    }

    @Test
    void a_gateways_error_with_a_code_is_not_a_nodes_answer() throws Exception {
        Set<String> asked = ConcurrentHashMap.newKeySet();
        try (var gateway = new RawServer((head, connection) -> asked.add(head.split(" ")[1])
                ? response(403, BLOCKED) : response(200, head.contains("/v1/events") ? EVENT : FREE));
                var client = gateway.client().build(); var watch = client.watch("a")) {
            assertEquals(List.of(), client.holders("a"));
            assertEquals("granted", watch.next().type());
        }
    }

    @Test
    void the_jvms_proxy_is_used_again_if_direct_connections_fail_too() throws Exception {
        var requests = new AtomicInteger();
        try (var proxy = new RawServer((head, connection) -> response(requests.incrementAndGet() < 3 ? 502 : 200,
                requests.get() < 3 ? "" : FREE))) {
            setJvmProxy(proxy, DEAD);
            assertEquals(List.of(), client(DEAD).build().holders("a"));
        }
    }

    /** A load balancer that answers the repeated requests of a wait in this way, and passes everything else on. */
    private static ScriptedNodes balancer(ScriptedNodes.Script waits) throws Exception {
        var isQueued = new AtomicBoolean();
        return new ScriptedNodes(1, request -> !request.path().equals("/v1/acquire") ? Answer.of(200, GRANT)
                : isQueued.getAndSet(true) ? waits.answer(request) : ScriptedNodes.STILL_WAITING);
    }

    @Test
    void acquire_outlasts_cut_connections_while_the_cluster_shows_signs_of_life() throws Exception {
        var cuts = new AtomicInteger();
        try (var balancer = balancer(request -> {
            Thread.sleep(700);
            Answer cut = cuts.incrementAndGet() % 2 == 0 ? null : new Answer(502, "cut");
            return cuts.get() > 8 ? Answer.of(200, GRANT) : cut;
        })) {
            balancer.client().timeout(ofSeconds(5)).build().lock("a").ttl(ofHours(1)).acquire().close();
        }
    }

    @Test
    void acquire_gives_up_if_nodes_pass_health_checks_but_have_no_leader() throws Exception {
        try (var balancer = balancer(request -> Answer.problem(503, "no_leader", true))) {
            var request = balancer.client().timeout(ofSeconds(2)).build().lock("a").ttl(ofHours(1));
            long begin = BootClock.now();
            assertThrows(UnavailableException.class, request.timeout(ofMillis(TEST_TIMEOUT))::acquire);
            assertTrue(BootClock.now() - begin < TEST_TIMEOUT / 2);
        }
    }
}
