package palisade.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static palisade.client.BootClock.now;
import static palisade.client.TestCluster.eventually;

import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.UnknownHostException;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

/**
 * Tests with a fake resolver that fails or hangs. Both nodes, a.test and b.test, listen at 127.0.0.1. Each request needs a
 * new connection, and so an address.
 */
class HostNamesTest {
    /** The address of both names. Lookups fail while it is null, and hang while the gate has no permits. */
    private volatile String address = "127.0.0.1";
    private final Semaphore gate = new Semaphore(2);
    /** How many lookups of b.test have begun, and how many have got an address. */
    private final AtomicInteger lookups = new AtomicInteger();
    private final AtomicInteger answers = new AtomicInteger();
    private RawServer server;
    private Cluster cluster;

    @BeforeEach
    void start() throws IOException {
        server = new RawServer((_, _) -> "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 0\r\n\r\n");
        int port = server.address.getPort();
        cluster = PalisadeClient.of("a.test:" + port, "b.test:" + port).cluster;
        cluster.names.resolver = this::lookUp;
    }

    @AfterEach
    void stop() throws IOException {
        gate.release(2);
        server.close();
    }

    private InetAddress[] lookUp(String host) throws UnknownHostException {
        int counts = host.equals("b.test") ? 1 : 0;
        lookups.addAndGet(counts);
        gate.acquireUninterruptibly();
        gate.release();
        String found = address;
        if (found == null) {
            throw new UnknownHostException(host);
        }
        answers.addAndGet(counts);
        List<InetAddress> all = new ArrayList<>();
        for (String one : found.split(",")) {
            all.add(InetAddress.getByName(one));
        }
        return all.toArray(InetAddress[]::new);
    }

    private void connect(int node) throws IOException, InterruptedException {
        var request = new Transport.Request("/healthz", Map.of(), null, false, body -> true);
        cluster.transport.send(cluster.nodes.get(node), request, TestCluster.TEST_TIMEOUT);
    }

    private void connectFor(int node, long milliseconds) throws IOException, InterruptedException {
        for (long until = now() + milliseconds; now() < until; Thread.sleep(5)) {
            connect(node);
        }
    }

    @Test
    void connect_reaches_an_unused_node_while_names_fail() throws Exception {
        long began = now();
        connect(0);
        eventually("the other name has resolved", () -> answers.get() > 0);
        address = null;
        connectFor(1, 2_500);
        assertTrue(lookups.get() <= (now() - began) / 1_000 + 1, lookups + " lookups");
    }

    @Test
    void connect_does_not_wait_for_a_lookup_that_hangs() throws Exception {
        connect(1);
        gate.acquire(2);
        connectFor(1, 3_500);
        assertEquals(2, lookups.get());
    }

    @Test
    void connect_tries_every_address_of_a_name() throws Exception {
        address = "127.0.0.2,127.0.0.3,127.0.0.1";
        connect(0);
    }

    @Test
    void connect_leaves_an_address_that_accepts_connections_but_hangs() throws Exception {
        address = "127.0.0.2,127.0.0.1";
        try (var _ = new ServerSocket(server.address.getPort(), 1, InetAddress.getByName("127.0.0.2"))) {
            assertThrows(IOException.class, () -> cluster.transport.send(cluster.nodes.get(0), Transport.HEALTH_CHECK, 500));
            eventually("the other address is used", () -> cluster.transport.send(cluster.nodes.get(0), Transport.HEALTH_CHECK, 500) != null);
        }
    }

    @Test
    void connect_accepts_a_name_with_an_underscore() throws Exception {
        cluster = PalisadeClient.of(server.url.replace("127.0.0.1", "my_node")).cluster;
        cluster.names.resolver = this::lookUp;
        connect(0);
    }

    @Test
    void connect_uses_a_changed_address() throws Exception {
        address = "127.0.0.2";
        assertThrows(IOException.class, () -> connect(0));
        address = "127.0.0.1";
        eventually("the new address is used", () -> {
            try {
                connect(0);
                return true;
            } catch (IOException error) {
                return false;
            }
        });
    }
}
