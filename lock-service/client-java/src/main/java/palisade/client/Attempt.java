package palisade.client;

import java.util.Map;

/**
 * Which attempt of its run the work of {@link LockRequest#once} makes.
 *
 * @param number from 1
 * @param previous {@link RunState#FAILED} or {@link RunState#UNFINISHED}; null if no attempt has run
 */
public record Attempt(long number, RunState previous) {
    /** Returns null if the grant has no run. */
    static Attempt of(Map<String, Object> grant) {
        long number = Json.number(grant, "attempt");
        return number == 0 ? null : new Attempt(number, RunState.of(Json.text(grant, "previous_attempt")));
    }
}
