package palisade.shedlock;

import java.time.Duration;
import java.util.Deque;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.ConcurrentLinkedDeque;
import net.javacrumbs.shedlock.core.LockAssert;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.LockProvider;
import net.javacrumbs.shedlock.core.SimpleLock;
import net.javacrumbs.shedlock.support.LockException;
import palisade.client.HeldLock;
import palisade.client.LockHeldException;
import palisade.client.LockLostException;
import palisade.client.PalisadeClient;
import palisade.client.PalisadeException;

/**
 * Keeps ShedLock's locks in Palisade, and renews them while the job runs. {@code lockAtLeastFor} is the minimum hold,
 * and {@code lockAtMostFor} the maximum hold.
 *
 * <p>If a lock is lost or reaches {@code lockAtMostFor}, the thread that acquired it is interrupted, and {@code unlock}
 * throws {@link LockLostException}. So the job must run in that thread, and stop within the stop time. A lock
 * that is left to expire interrupts its thread too, once, whatever the thread is running by then. So for a cool-down
 * period, set {@code lockAtLeastFor} and unlock.
 *
 * <p>At {@code lockAtMostFor}, the lock is released when the job returns, or at the latest after the stop time.
 * ShedLock unlocks in a {@code finally} block, so a {@code LockLostException} replaces the job's own result or
 * exception. Log errors inside the job. A second {@code unlock} does nothing, whereas ShedLock's contract asks for
 * {@code IllegalStateException}.
 *
 * <p>A cluster outage between two runs extends {@code lockAtLeastFor}, so every instance may skip the next run.
 * {@code palisade force-release NAME --now} frees the lock.
 *
 * <p>With a {@code lockAtLeastFor} above 1 h, every invocation throws {@code LockException}, unless you increase the
 * nodes' {@code lock_delay_max_ms}. {@code LockExtender} and {@code KeepAliveLockProvider} are not supported. The
 * client renews the lock, so choose a long {@code lockAtMostFor} instead.
 *
 * <p>The provider passes the basic provider tests of {@code shedlock-test-support} 6.6.1, with one deliberate
 * difference: {@code shouldTimeout} expects a lock to expire silently at {@code lockAtMostFor}, but this provider
 * interrupts the thread and gives it the stop time.
 */
public final class PalisadeLockProvider implements LockProvider {
    /** The locks of each thread, innermost last. Another thread may unlock them. */
    private static final ThreadLocal<Deque<JobLock>> LOCKS = ThreadLocal.withInitial(ConcurrentLinkedDeque::new);

    private final PalisadeClient client;
    private final Duration ttl;
    private final Duration stopTime;

    /** Creates a provider with a TTL of 15 s and a stop time of 1 s. */
    public PalisadeLockProvider(PalisadeClient client) {
        this(client, Duration.ofSeconds(15), Duration.ofSeconds(1));
    }

    /**
     * Creates a provider.
     *
     * @param ttl how long the lock stays held after its holder has crashed
     * @param stopTime how long a job needs to stop after an interrupt
     */
    public PalisadeLockProvider(PalisadeClient client, Duration ttl, Duration stopTime) {
        this.client = Objects.requireNonNull(client, "client");
        this.ttl = Objects.requireNonNull(ttl, "ttl");
        this.stopTime = Objects.requireNonNull(stopTime, "stopTime");
    }

    /**
     * Returns the fencing token of this thread's innermost lock. It reads the clock, so it also detects a loss during
     * a pause of the process.
     *
     * @throws LockLostException if any of this thread's locks is lost
     * @throws IllegalStateException if this thread has no lock
     */
    public static long fencingToken() {
        return LOCKS.get().stream().mapToLong(lock -> lock.held.token()).reduce((outer, inner) -> inner).orElseThrow(
                () -> new IllegalStateException("this thread has no lock: call fencingToken() in a @SchedulerLock method"));
    }

    /**
     * Tries once to acquire the lock. The result is empty only if the cluster has responded that the lock is not free.
     *
     * @throws LockException if the cluster is unavailable, is in the wait after a restore, or rejects the request, or if the
     *     thread is interrupted
     */
    @Override
    public Optional<SimpleLock> lock(LockConfiguration job) {
        JobLock lock = new JobLock();
        try {
            lock.held = client.lock(job.getName()).timeout(Duration.ZERO).ttl(ttl).stopTime(stopTime)
                    .minimumHold(job.getLockAtLeastFor()).maximumHold(job.getLockAtMostFor())
                    .onLost(loss -> lock.interruptJob()).acquire();
        } catch (LockHeldException busy) {
            return Optional.empty();
        } catch (PalisadeException error) {
            String advice = error.getMessage().contains("minimum_hold_ms")
                    ? "; shorten lockAtLeastFor, or increase the cluster's lock_delay_max_ms" : "";
            throw new LockException("cannot lock " + job.getName() + ": " + error.getMessage() + advice, error);
        } catch (InterruptedException error) {
            Thread.currentThread().interrupt();
            throw new LockException("interrupted while locking " + job.getName(), error);
        }
        // ShedLock always unlocks after a job. So between jobs, a lost lock is one that its caller has left to expire.
        lock.threadLocks.removeIf(earlier -> !earlier.held.isHeld() && !isInsideJob());
        lock.threadLocks.addLast(lock);
        return Optional.of(lock);
    }

    private static boolean isInsideJob() {
        try {
            LockAssert.assertLocked();
            return true;
        } catch (IllegalStateException noJob) {
            return false;
        }
    }

    private static final class JobLock implements SimpleLock {
        private final Thread thread = Thread.currentThread();
        /** Also guards the two flags, so that no interrupt reaches the thread's next job. */
        private final Deque<JobLock> threadLocks = LOCKS.get();
        private HeldLock held;
        private boolean isUnlocked;
        private boolean hasInterrupted;

        void interruptJob() {
            synchronized (threadLocks) {
                if (!isUnlocked) {
                    hasInterrupted = true;
                    thread.interrupt();
                }
            }
        }

        @Override
        public void unlock() {
            synchronized (threadLocks) {
                isUnlocked = true;
                if (threadLocks.stream().takeWhile(outer -> outer != this).anyMatch(outer -> outer.hasInterrupted)) {
                    thread.interrupt(); // This job may have consumed the interrupt of the job that called it.
                } else if (hasInterrupted && thread == Thread.currentThread()) {
                    Thread.interrupted(); // From here on, the exception of close reports the loss.
                }
                hasInterrupted = false;
                threadLocks.remove(this);
            }
            held.close();
        }

        @Override
        public Optional<SimpleLock> extend(Duration lockAtMostFor, Duration lockAtLeastFor) {
            throw new UnsupportedOperationException(
                    "Palisade renews the lock until lockAtMostFor: set a longer lockAtMostFor instead of extending the lock");
        }
    }
}
