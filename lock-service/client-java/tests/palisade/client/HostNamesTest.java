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
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

/** Tests with a fake resolver that fails or hangs. Both nodes, a.test and b.test, listen at 127.0.0.1. */
class HostNamesTest {
    /** The address of both names. Lookups fail while it is null, and hang while the gate has no permits. */
    private volatile String address = "127.0.0.1";
    private final Semaphore gate = new Semaphore(2);
    /** How many lookups of b.test have begun, and how many have got an address. */
    private final AtomicInteger lookups = new AtomicInteger();
    private final AtomicInteger answers = new AtomicInteger();
    private ServerSocket server;
    private Cluster cluster;

    @BeforeEach
    void start() throws IOException {
        server = new ServerSocket(0, 50, InetAddress.getByName("127.0.0.1"));
        cluster = PalisadeClient.of("a.test:" + server.getLocalPort(), "b.test:" + server.getLocalPort()).cluster;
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
        return InetAddress.getAllByName(found);
    }

    private void connect(int node) throws IOException, InterruptedException {
        cluster.nodes.get(node).connect(cluster, 10_000).close();
        server.accept().close();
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
