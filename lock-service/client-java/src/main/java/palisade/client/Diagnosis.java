package palisade.client;

import java.util.ArrayList;
import java.util.List;
import java.util.StringJoiner;

/**
 * What has happened to a lease since its last confirmed renewal. It explains a loss, but never causes one. The lease's
 * monitor guards it. All times are in milliseconds.
 */
final class Diagnosis {
    /** An attempt that fails this close to the deadline was probably cut off by it. */
    private static final long CUT_OFF_TIME = 100;

    record Verdict(LossCause cause, String text) {}

    /** When that renewal was sent, and when the next one was due. */
    private final long sent;
    private final long dueAt;
    /** The last failure of each node. So a dead node does not hide that the others reject the credential. */
    private final List<FailedAttempt> failures = new ArrayList<>();
    boolean hasAttempted;

    Diagnosis(long sent, long dueAt) {
        this.sent = sent;
        this.dueAt = dueAt;
    }

    void record(FailedAttempt failure, long timeLeft) {
        if (timeLeft <= 0 || timeLeft < CUT_OFF_TIME && !failures.isEmpty() && !failure.isRejected()) {
            return;
        }
        failures.removeIf(old -> old.node() == null || failure.node() == null || old.node().equals(failure.node()));
        failures.add(failure);
    }

    /** Uses no streams or formatters, because loading their classes would delay the notice of the loss. */
    Verdict explain(long now, long ttl, Pauses pauses) {
        StringJoiner all = new StringJoiner("; ").setEmptyValue("no response");
        StringJoiner rejections = new StringJoiner("; ");
        for (FailedAttempt failure : failures) {
            all.add(failure.toString());
            if (failure.isRejected()) {
                rejections.add(failure.toString());
            }
        }
        if (rejections.length() > 0) {
            return new Verdict(LossCause.REJECTED, "a credential was rejected (" + rejections + ")");
        }
        long pause = Math.max(pauses.longest(sent, now), hasAttempted ? 0 : now - dueAt);
        if (pause >= ttl / 4 || !hasAttempted) {
            long tenths = (pause + 50) / 100;
            return new Verdict(LossCause.PAUSED, "this process was paused for " + tenths / 10 + "." + tenths % 10 + " s");
        }
        return new Verdict(LossCause.UNREACHABLE, "the cluster was unreachable (" + all + ")");
    }
}
