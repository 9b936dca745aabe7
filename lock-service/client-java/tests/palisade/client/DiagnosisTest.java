package palisade.client;

import static org.junit.jupiter.api.Assertions.assertEquals;

import org.junit.jupiter.api.Test;
import palisade.client.Diagnosis.Verdict;

class DiagnosisTest {
    private static final long TTL = 12_000;

    @Test
    void a_pause_counts_before_the_loop_has_noticed_it() {
        Pauses pauses = new Pauses();
        pauses.expect(1_000, 1_250);
        Diagnosis diagnosis = new Diagnosis(0, 4_000);
        diagnosis.hasAttempted = true;
        assertEquals(new Verdict(LossCause.PAUSED, "this process was paused for 18.2 s"), diagnosis.explain(19_450, TTL, pauses));
    }

    @Test
    void a_renewal_that_was_never_attempted_is_a_pause() {
        assertEquals(new Verdict(LossCause.PAUSED, "this process was paused for 7.0 s"),
                new Diagnosis(0, 4_000).explain(11_000, TTL, new Pauses()));
    }

    @Test
    void an_attempt_that_the_deadline_cuts_off_does_not_hide_a_rejection() {
        Diagnosis diagnosis = new Diagnosis(0, 4_000);
        diagnosis.record(new FailedAttempt("a", "forbidden", true), 500);
        diagnosis.record(new FailedAttempt("a", "timed out", false), 50);
        assertEquals(new Verdict(LossCause.REJECTED, "a credential was rejected (a: forbidden)"),
                diagnosis.explain(11_000, TTL, new Pauses()));
    }
}
