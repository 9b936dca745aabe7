package palisade.client;

import java.io.File;
import java.io.FileNotFoundException;
import java.io.IOException;
import java.io.RandomAccessFile;
import java.io.UncheckedIOException;

/**
 * A clock in milliseconds that never goes back. On Linux, it includes the time for which the machine was suspended.
 *
 * <p>{@link System#nanoTime} stops during a suspension. Linux's {@code /proc/uptime} does not stop, but reading it
 * costs a system call. So this class reads the file only when the wall clock has jumped: after a suspension, or because
 * somebody set the clock.
 */
final class BootClock {
    private static final RandomAccessFile UPTIME = open(new File("/proc/uptime"));
    private static final long OFFSET = uptime() - awake();
    /**
     * For how long the machine has been suspended. This field is written before {@code difference}, so a thread that
     * sees the new difference also sees the suspension.
     */
    private static volatile long suspended;
    /** Wall clock minus {@code awake}, when {@code suspended} was last computed. */
    private static volatile long difference = System.currentTimeMillis() - awake();

    private BootClock() {}

    static long now() {
        long awake = awake();
        if (Math.abs(System.currentTimeMillis() - awake - difference) > 20) {
            updateSuspended();
        }
        return awake + OFFSET + suspended;
    }

    private static synchronized void updateSuspended() {
        long newDifference = System.currentTimeMillis() - awake();
        suspended = Math.max(suspended, uptime() - awake() - OFFSET);
        difference = newDifference;
    }

    private static long awake() {
        return System.nanoTime() / 1_000_000;
    }

    private static RandomAccessFile open(File file) {
        try {
            return new RandomAccessFile(file, "r");
        } catch (FileNotFoundException otherSystem) {
            return null;
        }
    }

    /** Returns the milliseconds since the machine's boot. Returns 0 on systems other than Linux. */
    private static long uptime() {
        if (UPTIME == null) {
            return 0;
        }
        byte[] text = new byte[64];
        try {
            UPTIME.seek(0);
            UPTIME.read(text);
        } catch (IOException error) {
            throw new UncheckedIOException("cannot read /proc/uptime", error);
        }
        // "350735.47 234388.90": seconds since the boot come first, with two decimals.
        long hundredths = 0;
        for (int at = 0; text[at] != ' '; at++) {
            if (text[at] != '.') {
                hundredths = hundredths * 10 + text[at] - '0';
            }
        }
        return hundredths * 10;
    }
}
