package palisade.client;

import static palisade.client.BootClock.now;

/**
 * Extra time for health checks and waits on a slow cluster, because moving the waits again and again would add load. Slow
 * health checks increase it, and it shrinks with time. All times are in milliseconds.
 */
final class Slack {
    private static final long MAX_HEALTH_CHECK_TIMEOUT = 8_000;
    /** The slack shrinks by one second in this many seconds. */
    private static final long DECAY = 4;

    private long endsAt = now();

    synchronized long get() {
        return Math.max(endsAt - now(), 0) / DECAY;
    }

    /** Takes the duration of a health check, whether it has succeeded or not. */
    synchronized void record(long took) {
        long needed = Math.min(3 * took, MAX_HEALTH_CHECK_TIMEOUT) - Node.HEALTH_CHECK_INTERVAL;
        endsAt = Math.max(endsAt, now() + DECAY * needed);
    }
}
