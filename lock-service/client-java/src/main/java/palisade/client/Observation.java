package palisade.client;

import java.time.Duration;
import java.util.List;

/**
 * A step in the life of a lock, for {@link PalisadeClient.Builder#observer}.
 *
 * @param locks the names of the locks
 * @param token the fencing token of the first lock; 0 for {@code WAITING} and {@code FAILED}
 * @param duration how long the wait took, for {@code ACQUIRED} and {@code FAILED}; how long the lock was held, for
 *     {@code RELEASED} and {@code LOST}; zero for {@code WAITING}
 * @param error the reason for {@code FAILED} and {@code LOST}; otherwise null
 */
public record Observation(Kind kind, List<String> locks, long token, Duration duration, Throwable error) {
    /**
     * Each {@code WAITING} is followed by one {@code ACQUIRED} or {@code FAILED}, and each {@code ACQUIRED} by one
     * {@code RELEASED} or {@code LOST}.
     */
    public enum Kind { WAITING, ACQUIRED, FAILED, RELEASED, LOST }
}
