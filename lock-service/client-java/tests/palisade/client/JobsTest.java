package palisade.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static palisade.client.ScriptedNodes.GRANT;
import static palisade.client.TestCluster.eventually;

import java.io.IOException;
import java.time.Instant;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.FutureTask;
import java.util.logging.Logger;
import org.junit.jupiter.api.Test;
import palisade.client.ScriptedNodes.Answer;
import palisade.client.testing.FakeCluster;

/** Tests the requests of jobs. tests/clients/protocol has the rules for runs. */
class JobsTest {
    @Test
    void wrong_arguments_of_a_job_send_nothing() throws Exception {
        try (var nodes = new ScriptedNodes(1, request -> Answer.of(200, GRANT)); var client = nodes.client().build()) {
            for (LockRequest request : List.of(client.lock("a").and("b"), client.lock("a").shared(),
                    client.lock("a").permits(1, 2), client.lockOneOf(List.of("a")))) {
                assertThrows(IllegalArgumentException.class, () -> request.once("v1", HeldLock::check));
                assertThrows(IllegalArgumentException.class, () -> request.record(HeldLock::check));
            }
            assertThrows(IllegalArgumentException.class, () -> client.lock("a").once(null, HeldLock::check));
            assertThrows(IllegalArgumentException.class, () -> client.lock("a").once("v1", null));
            assertThrows(IllegalArgumentException.class, () -> client.lock("a").maxAttempts(0));
            assertThrows(IllegalArgumentException.class, () -> client.lock("a").maxAttempts(2).acquire());
            assertThrows(IllegalArgumentException.class, () -> client.lock("a").retryFailed().record(HeldLock::check));
            assertThrows(IllegalArgumentException.class, () -> client.lock("a").nextDue(null));
            assertThrows(IllegalArgumentException.class, () -> client.lock("a").nextDue(Instant.now()).acquire());
            assertEquals(List.of(), nodes.paths());
        }
    }

    @Test
    void a_failure_that_is_not_recorded_does_not_hide_the_exception_of_the_work() throws Exception {
        Answer refusal = Answer.problem(404, "hold_not_found", false);
        try (var nodes = new ScriptedNodes(1, request -> request.path().equals("/v1/finish") ? refusal : Answer.of(200, GRANT));
                var client = nodes.client().build()) {
            var error = assertThrows(IOException.class, () -> client.lock("a").once("v1", lock -> {
                throw new IOException();
            }));
            assertInstanceOf(UnavailableException.class, error.getSuppressed()[0]);
            eventually("the lock is released", () -> !nodes.at("/v1/leases/revoke").isEmpty());
        }
    }

    @Test
    void work_that_returns_an_unfinished_future_is_logged() throws Exception {
        Logger logger = Logger.getLogger("palisade.client");
        List<String> warned = new CopyOnWriteArrayList<>();
        logger.setFilter(warning -> !(warning.getMessage().contains("unfinished Future")
                && warned.add(warning.getMessage().split(":")[0])));
        try (var fake = new FakeCluster()) {
            PalisadeClient client = fake.client();
            client.lock("done").call(() -> CompletableFuture.completedStage(1));
            client.lock("stage").call(() -> new CompletableFuture<>().minimalCompletionStage());
            client.lock("task").lead(lock -> new FutureTask<>(() -> 1));
            eventually("both are logged", () -> warned.size() >= 2);
            assertEquals(List.of("stage", "task"), warned);
        } finally {
            logger.setFilter(null);
        }
    }

    @Test
    void a_long_message_is_cut_between_characters() {
        String face = Character.toString(0x1F600);
        assertEquals("a" + face.repeat(127), JobRunner.shortened("a" + face.repeat(200)));
    }
}
