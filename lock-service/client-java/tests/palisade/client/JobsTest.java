package palisade.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static palisade.client.ScriptedNodes.GRANT;
import static palisade.client.TestCluster.eventually;

import java.io.IOException;
import java.time.Instant;
import java.util.List;
import java.util.concurrent.CompletionException;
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
    void the_history_gets_the_message_of_a_job_exception_but_not_that_of_its_cause() throws Exception {
        try (var fake = new FakeCluster()) {
            PalisadeClient client = fake.client();
            assertThrows(CompletionException.class, () -> client.lock("a").record(_ -> {
                throw new CompletionException(new JobException("3 of 10 failed", new IOException("sesame")));
            }));
            assertEquals("3 of 10 failed", client.history("a").holds().getFirst().message());
        }
    }

    @Test
    void a_long_message_is_cut_between_characters() {
        String face = Character.toString(0x1F600);
        assertEquals("a" + face.repeat(127), JobRunner.shortened("a" + face.repeat(200)));
        assertEquals("a?b", JobRunner.shortened("a" + face.charAt(0) + "b"));
    }
}
