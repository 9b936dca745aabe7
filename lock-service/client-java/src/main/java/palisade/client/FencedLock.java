package palisade.client;

import java.time.Duration;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.Condition;
import java.util.concurrent.locks.Lock;

/**
 * An exclusive lock of the cluster as a reentrant {@link Lock}. Get one with {@link LockRequest#asLock}.
 *
 * <p>The holder is a thread. All objects that one client has made for one name are the same lock: a thread can lock one
 * and unlock another. Other threads wait in the cluster's queue, as other processes do, and like those they can get the
 * lock after its holder has lost it. After a loss, {@link #token} and each {@link #unlock} throw {@link LockLostException}.
 *
 * <p>The methods that lock throw {@link UnavailableException} if no node answers, {@link RefusedException} if the
 * cluster rejects the request, and {@link LockLostException} if the thread has lost the lock and not yet unlocked it.
 * In the wait after a restore, {@code tryLock} throws {@code UnavailableException} too, because nobody holds the lock.
 * After an exception, the hold count is unchanged.
 *
 * <p>The first call that locks determines the options. In an outage, even a {@code tryLock} of 100 ms throws only after
 * the client's timeout, so reduce that timeout to fail sooner. With {@code throughOutages()}, {@code lock} keeps
 * waiting, {@code tryLock(time, unit)} throws up to the client's timeout after its own, and {@code tryLock()} still
 * throws after the client's timeout.
 */
public final class FencedLock implements Lock {
    /**
     * Is written before each release and read after each grant. So the next holder in this JVM sees what the last one
     * wrote, even if it uses another client.
     */
    private static final AtomicLong RELEASES = new AtomicLong();

    /** One thread's hold of one lock. */
    static final class Hold {
        private final HeldLock lock;
        private int count = 1;
        /** Whether {@link #isHeldByCurrentThread} has denied the hold, so that the thread may never unlock it. */
        private boolean isDenied;
        /** The denied hold that was there before, or null. Outer code that still unlocks it must learn of its loss. */
        private final Hold outer;

        private Hold(HeldLock lock, Hold outer) {
            this.lock = lock;
            this.outer = outer;
        }
    }

    private final String name;
    private final LockRequest request;
    /** The current thread's holds with this client by name, or null if it has none. */
    private final ThreadLocal<Map<String, Hold>> holds;

    FencedLock(String name, LockRequest request, ThreadLocal<Map<String, Hold>> holds) {
        this.name = name;
        this.request = request;
        this.holds = holds;
    }

    /** Waits for the lock. After an interrupt, the thread joins the queue again, and keeps its interrupt flag. */
    @Override
    public void lock() {
        uninterruptibly(() -> {
            enter(request);
            return true;
        });
    }

    @Override
    public void lockInterruptibly() throws InterruptedException {
        enter(request);
    }

    /** Asks the cluster once. Returns false only if the cluster has answered that the lock is not free. */
    @Override
    public boolean tryLock() {
        return uninterruptibly(() -> tryLock(0, TimeUnit.NANOSECONDS));
    }

    /**
     * Returns false only if the cluster has answered that the lock did not become free in time. In an outage, the
     * method can take longer than {@code time}, by the client's timeout.
     */
    @Override
    public boolean tryLock(long time, TimeUnit unit) throws InterruptedException {
        try {
            enter(new LockRequest(request).timeout(Duration.ofNanos(Math.max(unit.toNanos(time), 0))));
            return true;
        } catch (LockHeldException error) {
            if (error.maybeApplied() || error.code().equals("already_held") || error.isRevoked()) {
                throw error;
            }
            return false;
        }
    }

    private void enter(LockRequest wanted) throws InterruptedException {
        if (Thread.interrupted()) {
            throw new InterruptedException();
        }
        Hold hold = hold();
        if (hold != null && !hold.isDenied) {
            hold.lock.check();
            hold.count = Math.incrementExact(hold.count);
            return;
        }
        if (hold != null) {
            try {
                hold.lock.close();
            } catch (LockLostException threadKnowsIt) {
                // The lease is ended all the same, so it does not block the new request.
            }
        }
        HeldLock lock = wanted.acquire();
        lock.lease.isBoundToThread = true;
        RELEASES.get();
        if (holds.get() == null) {
            holds.set(new HashMap<>());
        }
        holds.get().put(name, new Hold(lock, hold));
    }

    /**
     * Lowers the hold count, also if the lock was lost. At zero, releases the lock.
     *
     * @throws LockLostException if the lock was lost: somebody else may have held it since
     * @throws IllegalMonitorStateException if the current thread has not locked it
     */
    @Override
    public void unlock() {
        Hold hold = requireHold();
        if (--hold.count == 0) {
            release(hold);
        } else {
            hold.lock.check();
        }
    }

    private void release(Hold hold) {
        holds.get().compute(name, (same, released) -> hold.outer);
        if (holds.get().isEmpty()) {
            holds.remove();
        }
        RELEASES.incrementAndGet();
        hold.lock.close();
        if (hold.isDenied) {
            hold.lock.check(); // It may have been closed before, and then only this throws.
        }
    }

    /**
     * The fencing token. It stays the same when the holder locks again.
     *
     * @throws LockLostException if the lock was lost
     * @throws IllegalMonitorStateException if the current thread has not locked it
     */
    public long token() {
        return requireHold().lock.token();
    }

    /** How often the current thread has locked and not yet unlocked. A loss does not change it. */
    public int getHoldCount() {
        Hold hold = hold();
        return hold == null ? 0 : hold.count;
    }

    /**
     * Whether the current thread holds the lock, and has not lost it. After false, the thread need not unlock: its next
     * {@link #lock} acquires the lock anew.
     */
    public boolean isHeldByCurrentThread() {
        Hold hold = hold();
        if (hold == null) {
            return false;
        }
        hold.isDenied = !hold.lock.isHeld();
        return !hold.isDenied;
    }

    /** Always throws {@link UnsupportedOperationException}. */
    @Override
    public Condition newCondition() {
        throw new UnsupportedOperationException("a FencedLock has no conditions");
    }

    private Hold hold() {
        Map<String, Hold> own = holds.get();
        return own == null ? null : own.get(name);
    }

    private Hold requireHold() {
        Hold hold = hold();
        if (hold == null) {
            throw new IllegalMonitorStateException(name + ": the current thread does not hold the lock");
        }
        return hold;
    }

    private interface Attempt {
        boolean run() throws InterruptedException;
    }

    private static boolean uninterruptibly(Attempt attempt) {
        boolean wasInterrupted = false;
        try {
            while (true) {
                try {
                    return attempt.run();
                } catch (InterruptedException error) {
                    wasInterrupted = true;
                }
            }
        } finally {
            if (wasInterrupted) {
                Thread.currentThread().interrupt();
            }
        }
    }
}
