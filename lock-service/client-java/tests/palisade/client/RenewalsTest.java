package palisade.client;

import static java.time.Duration.ofHours;
import static java.time.Duration.ofMillis;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotNull;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static palisade.client.BootClock.now;
import static palisade.client.ScriptedNodes.GRANT;
import static palisade.client.ScriptedNodes.LEASE;
import static palisade.client.TestCluster.eventually;

import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.logging.Logger;
import org.junit.jupiter.api.Test;
import palisade.client.ScriptedNodes.Answer;
import palisade.client.testing.FakeCluster;

/** Tests how leases gather in renewals, and that nothing stalls the loop. */
class RenewalsTest {
    private static final long HOUR = 3_600_000;

    /** Puts the locks into as few renewals as possible, and sends them. Returns how many there were. */
    private static int renewTogether(PalisadeClient client, List<HeldLock> locks) throws InterruptedException {
        List<Renewal> renewals = Renewal.of(client.cluster, locks.stream().map(lock -> lock.lease.beginRenewal()).toList());
        for (Renewal renewal : renewals) {
            renewal.send();
        }
        return renewals.size();
    }

    private static int countRequests(List<Renewal.Entry> entries) {
        return Renewal.of(null, entries).size();
    }

    @Test
    void a_request_has_at_most_1024_leases_and_none_with_a_much_longer_ttl_than_the_others() {
        var entry = new Renewal.Entry(null, HOUR, now() + HOUR, null, 100);
        assertEquals(1, countRequests(Collections.nCopies(1_024, entry)));
        assertEquals(2, countRequests(Collections.nCopies(1_025, entry)));
        assertEquals(1, countRequests(List.of(entry, new Renewal.Entry(null, HOUR, now() + HOUR * 2 / 3, null, 100))));
        assertEquals(2, countRequests(List.of(entry, new Renewal.Entry(null, HOUR / 3, now() + HOUR, null, 100))));
    }

    @Test
    void full_requests_that_are_due_together_get_longer_attempts() {
        var entry = new Renewal.Entry(null, 15_000, now() + HOUR, null, 100);
        Map.of(2_047, 1_000L, 3_072, 3_000L, 10_000, 5_000L).forEach((leases, timeout) ->
                assertEquals(timeout, Renewal.of(null, Collections.nCopies(leases, entry)).get(0).attemptTimeout()));
        var large = new Renewal.Entry(null, 15_000, now() + HOUR, null, 1 << 19);
        assertEquals(3_000, Renewal.of(null, Collections.nCopies(6, large)).get(0).attemptTimeout());
        var urgent = new Renewal.Entry(null, 15_000, now() + 4_000, null, 100);
        assertTrue(Renewal.of(null, Collections.nCopies(10_000, urgent)).get(0).attemptTimeout() <= 2_000);
    }

    @Test
    void the_fake_answers_a_batch_for_each_lease() throws Exception {
        try (var fake = new FakeCluster()) {
            PalisadeClient client = fake.client();
            try (var kept = client.lock("kept").ttl(ofHours(1)).acquire()) {
                HeldLock ended = client.lock("ended").ttl(ofHours(1)).acquire();
                ended.lease.free();
                assertEquals(1, renewTogether(client, List.of(kept, ended)));
                assertTrue(kept.isHeld());
                assertFalse(ended.isHeld());
            }
        }
    }

    @Test
    void a_lease_joins_a_renewal_from_half_way_on_and_only_one_and_not_after_its_release() throws Exception {
        try (var fake = new FakeCluster()) {
            HeldLock lock = fake.client().lock("a").ttl(ofHours(1)).acquire();
            lock.lease.confirm(now() - HOUR / 7, HOUR, HOUR / 3);
            assertNull(lock.lease.joinRenewal());
            lock.lease.confirm(now() - HOUR / 5, HOUR, HOUR / 3);
            Renewal.Entry entry = lock.lease.joinRenewal();
            assertNotNull(entry);
            assertNull(lock.lease.joinRenewal());
            lock.close();
            lock.lease.failRenewal(entry, "no answer", false, 0);
            assertNull(lock.lease.joinRenewal());
        }
    }

    @Test
    void a_logger_that_blocks_delays_no_loss() throws Exception {
        Logger logger = Logger.getLogger("palisade.client");
        var end = new CountDownLatch(1);
        var isBlocked = new AtomicBoolean();
        logger.setFilter(warning -> {
            try {
                if (warning.getMessage().startsWith("logged:")) {
                    isBlocked.set(true);
                    end.await();
                }
            } catch (InterruptedException error) {
                Thread.currentThread().interrupt();
            }
            return true;
        });
        var fake = new FakeCluster();
        try {
            PalisadeClient client = fake.client();
            client.lock("logged").maximumHold(ofMillis(50)).acquire();
            eventually("the logger blocks", isBlocked::get);
            client.lock("later").maximumHold(ofMillis(50)).acquire();
            eventually("both locks are released", () -> !fake.isHeld("logged") && !fake.isHeld("later"));
        } finally {
            end.countDown();
            logger.setFilter(null);
            fake.close();
        }
    }

    @Test
    void an_answer_that_arrives_after_the_deadline_renews_nothing() throws Exception {
        try (var nodes = new ScriptedNodes(1, request -> {
            if (request.path().equals("/v1/renew")) {
                Thread.sleep(2_500);
            }
            return Answer.of(200, request.path().equals("/v1/acquire") ? GRANT : LEASE);
        })) {
            Lease lease = new Lease(nodes.client().build().cluster, nodes.client().build().lock("a"));
            lease.reporter = new Reporter(nodes.client().build(), List.of("a"));
            Map<String, Object> grant = Map.of("ttl_ms", 3_000, "remaining_ms", 3_000, "renew_after_ms", 1_000);
            HeldLock lock = lease.hold(BootClock.now(), grant, Map.of());
            eventually("it is lost", () -> !lock.isHeld());
            lease.confirm(BootClock.now(), 15_000, 5_000);
            assertThrows(LockLostException.class, lease::check);
        }
    }
}
