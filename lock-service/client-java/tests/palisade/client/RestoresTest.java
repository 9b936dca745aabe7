package palisade.client;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static palisade.client.ScriptedNodes.LEASE;

import org.junit.jupiter.api.Test;
import palisade.client.ScriptedNodes.Answer;

/** Tests the wait after a restore. tests/clients/protocol has the rules for {@code acquire} and {@code once}. */
class RestoresTest {
    @Test
    void tryLock_throws_because_nobody_holds_the_lock() throws Exception {
        // The wait's lease expires, so its error does not mention the restore.
        try (var nodes = new ScriptedNodes(1, request -> !request.path().equals("/v1/acquire") ? Answer.of(200, LEASE)
                : Json.number(request.body(), "wait_ms") == 0 ? Answer.problem(503, "held_back", true)
                : Answer.problem(409, "lease_ended", false)); var client = nodes.client().build()) {
            FencedLock lock = client.lock("a").throughOutages().asLock();
            // On a busy machine, an attempt can time out, and may then have been applied. So wait for a call without one.
            UnavailableException error;
            long began;
            int calls = 0;
            do {
                began = System.nanoTime();
                error = assertThrows(UnavailableException.class, lock::tryLock);
            } while (System.nanoTime() - began >= MILLISECONDS.toNanos(Call.ATTEMPT_TIMEOUT) && ++calls < 20);
            assertTrue(error.getMessage().contains("scripted (held_back)"), error.getMessage());
            assertFalse(error.maybeApplied());
            assertThrows(UnavailableException.class, () -> lock.tryLock(900, MILLISECONDS));
        }
    }
}
