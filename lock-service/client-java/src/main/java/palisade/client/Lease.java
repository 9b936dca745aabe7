package palisade.client;

import static palisade.client.BootClock.now;

import java.lang.ref.WeakReference;
import java.security.MessageDigest;
import java.security.NoSuchAlgorithmException;
import java.security.SecureRandom;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.function.Consumer;
import java.util.stream.Collectors;

/**
 * One lock's lease: renewed in the background, and never believed for longer than the cluster keeps it. All times are in
 * milliseconds.
 */
class Lease {
    private static final System.Logger LOG = System.getLogger("palisade.client");
    private static final SecureRandom RANDOM = new SecureRandom();
    private static final Set<String> IS_GONE = Set.of("lease_ended", "lease_not_found");
    private static final long FOREVER = Long.MAX_VALUE / 2;
    /** Callers wait no longer than this until their lock is free. Then that goes on in the background. */
    static final long PATIENCE = 3_000;

    /** Allows its owner to use and end the lease. */
    final String secret = newId();
    private final Cluster cluster;
    private final List<Map<String, Object>> locks;
    private final long ttl;
    private final long stopTime;
    private final long maximumHold;
    private final String traceparent;
    private final Consumer<LockLostException> lost;
    private final Thread taker = Thread.currentThread();
    /** Whether only that thread can release the locks. */
    volatile boolean isOfThread;

    /** Whether the cluster may know the lease, and the id of an acquire whose outcome is open, or null. */
    private boolean mayExist;
    private String undecided;

    /** Whether the locks are granted. From then on, a deadline that passes is a loss. */
    boolean isHeld;
    /** Why the lease is of no use any more, for good. */
    private String loss;
    private boolean isReported;
    private boolean isReleased;
    /** When its user can no longer be reached, nobody will release the lock. */
    private WeakReference<HeldLock> user;

    /** Until when the locks are safe to use, and until when the program wants to hold them at most. */
    private long deadline;
    private long holdUntil = FOREVER;
    private long renewAt = FOREVER;
    private boolean isRenewing;
    private String failure = "";

    Lease(Cluster cluster, LockRequest options) {
        this.cluster = cluster;
        this.locks = List.copyOf(options.locks);
        this.ttl = options.ttl;
        this.stopTime = options.stopTime;
        this.maximumHold = options.maximumHold;
        this.traceparent = options.currentTrace();
        this.lost = options.lost;
        cluster.watch(this);
    }

    static String newId() {
        byte[] id = new byte[16];
        RANDOM.nextBytes(id);
        return HexFormat.of().formatHex(id);
    }

    /** Its public name, which the cluster shows. */
    String id() {
        try {
            byte[] hash = MessageDigest.getInstance("SHA-256").digest(HexFormat.of().parseHex(secret));
            return HexFormat.of().formatHex(hash, 0, 16);
        } catch (NoSuchAlgorithmException everyJavaHasIt) {
            throw new IllegalStateException(everyJavaHasIt);
        }
    }

    String names() {
        return locks.stream().map(lock -> (String) lock.get("name")).collect(Collectors.joining(", "));
    }

    // Acquiring locks.

    /** Sends a request that creates the lease. */
    Map<String, Object> create(Call call) throws InterruptedException {
        mayExist = true;
        return call.trace(traceparent).answer();
    }

    /** Sends an acquire with this id, whose outcome is open until {@link #decided}. */
    Map<String, Object> acquire(Call call, String id) throws InterruptedException {
        undecided = id;
        return create(call);
    }

    /** The acquire has certainly taken nothing. */
    synchronized void decided() {
        undecided = null;
        // Otherwise it would have created the lease.
        mayExist = deadline > 0;
    }

    /** Whether this thread holds one of these locks, so that it would wait for itself. */
    synchronized boolean blocks(List<Map<String, Object>> wanted) {
        return isHeld && !isReleased && loss == null && taker == Thread.currentThread() && wanted.stream().anyMatch(
                other -> locks.stream().anyMatch(own -> own.get("name").equals(other.get("name")) && keepsOut(own, other)));
    }

    /** Other threads may give their permits back. */
    private boolean keepsOut(Map<String, Object> own, Map<String, Object> other) {
        return !own.containsKey("limit") || !other.containsKey("limit")
                || isOfThread && (int) own.get("permits") + (int) other.get("permits") > (int) other.get("limit");
    }

    // Keeping them.

    /** The locks have been granted. */
    HeldLock hold(Map<String, Long> tokens) throws InterruptedException {
        if (isLate()) {
            // There was an outage. Only a renewal tells whether the lease is still safe.
            renew();
        }
        synchronized (this) {
            if (loss != null || isLate()) {
                throw new UnavailableException("the lock was granted, but could not be renewed" + failure, true, false);
            }
            undecided = null;
            isHeld = true;
            holdUntil = maximumHold > 0 ? now() + maximumHold : FOREVER;
            HeldLock lock = new HeldLock(this, tokens);
            user = new WeakReference<>(lock);
            return lock;
        }
    }

    /** For how long the lock is safe to use even if no further renewal succeeds. Reads the clock. */
    synchronized long check() {
        long now = now();
        if (now >= deadline) {
            // For good: a renewal that succeeds later changes nothing.
            lose("no node confirmed a renewal in time" + failure);
        } else if (now >= holdUntil) {
            lose("it was held for longer than its maximum hold of " + maximumHold + " ms");
        }
        if (loss != null) {
            throw new LockLostException(names() + ": the lock is not held: " + loss);
        }
        return Math.min(deadline, holdUntil) - now;
    }

    /** Whether it was lost, not released. */
    synchronized boolean wasLost() {
        return isReported;
    }

    private synchronized boolean isLate() {
        return now() >= deadline;
    }

    private void lose(String reason) {
        loss = loss == null ? reason : loss;
    }

    /** Does what is due, without blocking, and returns after how many milliseconds something else is. */
    synchronized long look() {
        if (isReleased || loss != null && !isHeld) {
            return FOREVER;
        }
        if (isHeld) {
            try {
                check();
            } catch (LockLostException error) {
                report(error);
                return FOREVER;
            }
            if (user != null && user.get() == null) {
                user = null;
                LOG.log(System.Logger.Level.WARNING, names()
                        + ": the lock was forgotten, and stays held until the process ends; close it when the work is done");
            }
        }
        if (!isRenewing && now() >= renewAt) {
            isRenewing = true;
            cluster.renewals.execute(() -> {
                try {
                    renew();
                } catch (InterruptedException | IllegalStateException clientIsClosed) {
                    // Then it needs no renewal.
                } finally {
                    synchronized (this) {
                        isRenewing = false;
                    }
                }
            });
        }
        return Math.min(isRenewing ? FOREVER : renewAt, isHeld ? Math.min(deadline, holdUntil) : FOREVER) - now();
    }

    private void report(LockLostException error) {
        if (isReported) {
            return;
        }
        isReported = true;
        LOG.log(System.Logger.Level.WARNING, error.getMessage());
        if (lost != null) {
            // A thread of its own, so that it may block and use the client.
            Cluster.daemon("palisade-lost").newThread(() -> lost.accept(error)).start();
        }
        // Free the lock when its holder has had the time to stop. Mostly, the lease has ended already.
        boolean isOverdue = now() >= holdUntil;
        if (!cluster.isClosed) { // `close` waits for its holder.
            cluster.forget(this);
        }
        if (isOverdue) {
            Cluster.daemon("palisade-hold").newThread(() -> {
                sleep(stopTime);
                free();
            }).start();
        }
    }

    private void renew() throws InterruptedException {
        long until;
        synchronized (this) {
            // It fails just before the deadline, so that the loss is reported with its reason.
            until = isHeld ? deadline - 50 : now() + cluster.timeout;
        }
        Call call = new Call(cluster, "/v1/renew", Map.of("lease", secret)).until(until).renewal(ttl / 6);
        try {
            Map<String, Object> answer = call.answer();
            confirm(call.sent(), Json.number(answer, "ttl_ms"), Json.number(answer, "renew_after_ms"));
        } catch (PalisadeException error) {
            synchronized (this) {
                failure = " (" + error.getMessage() + ")";
                renewAt = now() + 500;
                if (isGone(error)) {
                    lose("the cluster ended its lease" + failure);
                }
            }
        }
    }

    /**
     * Moves the local deadline. The lease lives for its TTL from when the node <em>received</em> the request. The margin
     * covers clocks that differ in rate by 1%, scheduling, and the time that the holder needs to stop.
     */
    synchronized void confirm(long sent, long confirmedTtl, long renewAfter) {
        if (isHeld && isLate()) {
            return; // Others may have seen the loss.
        }
        deadline = Math.max(deadline, sent + confirmedTtl * 99 / 100 - 250 - stopTime);
        renewAt = sent + Math.min(renewAfter, confirmedTtl / 3);
        failure = "";
    }

    private static boolean isGone(PalisadeException error) {
        return error instanceof RefusedException refused && IS_GONE.contains(refused.code());
    }

    // Freeing them.

    /** Releases the lock. Throws if it was lost before. A second time does nothing. */
    void release() {
        LockLostException error = null;
        synchronized (this) {
            if (isReleased) {
                return;
            }
            try {
                check();
            } catch (LockLostException wasLost) {
                error = wasLost;
                report(error);
            }
            isReleased = true;
            lose("it has been released");
        }
        free();
        if (error != null) {
            throw error;
        }
    }

    /** The client is closed: a lock that is held is reported as lost. */
    synchronized void abandon() {
        if (isHeld && !isReleased) {
            // The program may still use what the lock protects, so the lock only becomes free after its TTL.
            lose("the client was closed");
            look();
        }
    }

    /** An acquire has failed: ends what it may have created. */
    void giveUp() {
        synchronized (this) {
            isReleased = true;
        }
        if (mayExist) {
            free();
        } else {
            cluster.forget(this);
        }
    }

    /**
     * Ends the lease, and with it all that it holds and waits for, in spite of interrupts. If no node confirms that soon, it
     * goes on in the background until the lease has ended by itself.
     */
    void free() {
        boolean wasInterrupted = Thread.interrupted();
        boolean isFree = false;
        for (long until = now() + PATIENCE; !isFree && now() < until; ) {
            try {
                revoke(until);
                isFree = true;
            } catch (InterruptedException error) {
                wasInterrupted = true;
            } catch (UnavailableException notYet) {
                break;
            } catch (PalisadeException error) {
                warn(error);
                isFree = true;
            }
        }
        if (isFree) {
            cluster.forget(this);
        } else {
            cluster.releaseLater(() -> {
                try {
                    revoke(now() + ttl);
                } catch (PalisadeException | InterruptedException error) {
                    warn(error);
                } finally {
                    cluster.forget(this);
                }
            });
        }
        if (wasInterrupted) {
            Thread.currentThread().interrupt();
        }
    }

    private void revoke(long until) throws InterruptedException {
        try {
            if (undecided != null) {
                // The request may have been granted, or may still arrive. Cancelling it frees the lock even before its
                // minimum hold is over.
                Map<String, Object> cancel = Map.of("lease", secret, "request_id", undecided);
                new Call(cluster, "/v1/cancel", cancel).until(until).release().trace(traceparent).answer();
            }
            new Call(cluster, "/v1/leases/revoke", Map.of("lease", secret)).until(until).release().trace(traceparent).answer();
        } catch (RefusedException error) {
            if (!isGone(error)) {
                throw error;
            }
        }
    }

    private void warn(Exception error) {
        LOG.log(System.Logger.Level.WARNING, names() + ": the lock could not be released and becomes free after its TTL of "
                + ttl + " ms: " + error.getMessage());
    }

    private static void sleep(long time) {
        try {
            Thread.sleep(time);
        } catch (InterruptedException nobodyDoesThis) {
            // Then it goes on earlier.
        }
    }
}
