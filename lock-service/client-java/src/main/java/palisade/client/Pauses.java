package palisade.client;

import java.util.ArrayDeque;
import java.util.Deque;

/** Measures how late the {@link RenewalLoop} runs. All times are in milliseconds. */
final class Pauses {
    static final long NEVER = Long.MAX_VALUE / 2;
    /** A shorter delay is less than a quarter of every TTL. */
    private static final long MIN_LENGTH = 250;
    private static final int MAX_COUNT = 16;

    private record Pause(long end, long length) {}

    /** Each pause that is longer than all later ones. */
    private final Deque<Pause> past = new ArrayDeque<>();
    private long dueAt = NEVER;

    /** Records that the loop has run at {@code now}, and when it should run again. */
    synchronized void expect(long now, long next) {
        long length = now - dueAt;
        dueAt = next;
        if (length >= MIN_LENGTH) {
            past.removeIf(old -> old.length <= length);
            past.addLast(new Pause(now, length));
            if (past.size() > MAX_COUNT) {
                past.removeFirst();
            }
        }
    }

    /** Includes a pause that the loop has not noticed yet. */
    synchronized long longest(long since, long now) {
        long longest = now - Math.max(dueAt, since);
        for (Pause old : past) {
            longest = Math.max(longest, Math.min(old.length, old.end - since));
        }
        return longest;
    }
}
