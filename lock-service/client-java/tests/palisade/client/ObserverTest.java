package palisade.client;

import static java.time.Duration.ZERO;
import static java.time.Duration.ofMillis;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static palisade.client.Observation.Kind.FAILED;
import static palisade.client.Observation.Kind.LOST;
import static palisade.client.Observation.Kind.WAITING;
import static palisade.client.TestCluster.eventually;

import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import palisade.client.testing.FakeCluster;

class ObserverTest {
    private final FakeCluster cluster = new FakeCluster();
    private final List<Observation> seen = new CopyOnWriteArrayList<>();
    private final PalisadeClient client = cluster.client(options -> options.observer(seen::add));

    @AfterEach
    void stop() {
        cluster.close();
    }

    private List<Observation.Kind> kinds() {
        return seen.stream().map(Observation::kind).toList();
    }

    @Test
    void observer_sees_one_failure_however_many_requests_a_wait_needs() {
        cluster.hold("a");
        var error = assertThrows(LockHeldException.class, () -> client.lock("a").timeout(ofMillis(200)).acquire());
        Thread.currentThread().interrupt();
        assertThrows(InterruptedException.class, () -> client.lock("a").acquire());
        assertEquals(List.of(WAITING, FAILED, WAITING, FAILED), kinds());
        assertSame(error, seen.get(1).error());
        assertTrue(seen.get(1).duration().toMillis() >= 190);
    }

    @Test
    void observer_that_throws_changes_nothing() throws Exception {
        cluster.client(options -> options.observer(observation -> {
            throw new AssertionError("a faulty observer");
        })).lock("a").timeout(ZERO).acquire().close();
        assertFalse(cluster.isHeld("a"));
    }

    @Test
    void observer_that_blocks_delays_no_loss() throws Exception {
        var gate = new Semaphore(0);
        var losses = new AtomicInteger();
        PalisadeClient slow = cluster.client(options -> options.observer(observation -> {
            if (observation.kind() == LOST) {
                gate.acquireUninterruptibly();
            }
        }));
        List<HeldLock> locks = new CopyOnWriteArrayList<>();
        for (int number = 0; number < 20; number++) {
            locks.add(slow.lock("a" + number).maximumHold(ofMillis(50)).onLost(why -> losses.incrementAndGet())
                    .acquire());
        }
        eventually("all losses are reported", () -> losses.get() == 20 && gate.getQueueLength() == 20);
        gate.release(20);
        locks.forEach(lock -> assertThrows(LockLostException.class, lock::close));
    }
}
