package palisade.client;

import static palisade.client.BootClock.now;

import java.lang.ref.WeakReference;
import java.nio.charset.StandardCharsets;
import java.security.MessageDigest;
import java.security.NoSuchAlgorithmException;
import java.security.SecureRandom;
import java.util.HashMap;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Consumer;
import java.util.stream.Collectors;

/**
 * The lease of one {@link HeldLock}. The {@link RenewalLoop} renews it, and the client stops trusting it before it can
 * expire in the cluster. All times are in milliseconds.
 */
class Lease {
    private static final System.Logger LOG = System.getLogger("palisade.client");
    private static final SecureRandom RANDOM = new SecureRandom();
    private static final Set<String> LEASE_GONE_CODES = Set.of("lease_ended", "lease_not_found");
    private static final long FOREVER = Long.MAX_VALUE / 2;
    /** How long a caller waits for a release. After this time, the release continues in the background. */
    static final long MAX_RELEASE_WAIT = 3_000;
    /** A lease outlasts an outage of the whole cluster, so a result is worth sending for longer than a short TTL. */
    private static final long MIN_FINISH_TIMEOUT = 30_000;
    /** A renewal gives up this long before the deadline, so that the report of the loss can contain its error. */
    private static final long RENEWAL_MARGIN = 50;
    /** About how many bytes a lock takes in the answer to a renewal, besides its name. */
    private static final long BYTES_PER_LOCK = 64;

    /** Whoever knows this secret can use and end the lease. */
    final String secret = newId();
    /** The public id of the lease, which the cluster shows. */
    final String id = idOf(secret);
    final long ttl;
    private final Cluster cluster;
    /** The locks that were granted, or else those that were asked for. */
    volatile List<Map<String, Object>> locks;
    private final long stopTime;
    private final long maximumHold;
    private final String traceparent;
    private final Consumer<LockLostException> lost;
    final Thread acquiringThread = Thread.currentThread();
    /** Whether only {@code acquiringThread} can release the locks, as in {@code call} and {@code asLock}. */
    volatile boolean isBoundToThread;
    /** Is told when the hold ends. */
    volatile Reporter reporter;
    /** For a leader's lease, true until {@code lead} returns. Otherwise null. */
    volatile AtomicBoolean isCampaigning;
    /** Is incomplete from a loss until {@code lost} has returned. */
    private volatile CompletableFuture<Void> lossListener = CompletableFuture.completedFuture(null);

    /**
     * Whether the lease has a request of its own, for its metadata. Such a lease does not end with its last lock, and the
     * client renews it during the wait. A node does that for the other leases.
     */
    boolean isCreatedFirst;
    /** Whether the lease may exist in the cluster. */
    private boolean mayExist;
    /** The request id of an acquire whose outcome is unknown, or null. */
    private String undecidedRequest;

    /** Whether the locks were granted. From then on, the locks are lost if the deadline passes. */
    boolean isHeld;
    /** The fencing tokens of the grant, even before the program gets them, or null. */
    private Map<String, Long> granted;
    /** The position of the last reply that confirmed the lease, or null. */
    private String position;
    /** Why the lease can no longer be used, or null. Once set, it never changes. */
    private String loss;
    /** Set with {@code loss} if no renewal was confirmed in time. Otherwise null. */
    private LossCause lossCause;
    private boolean isReported;
    private boolean isReleased;
    /** Whether the lease must expire instead of being revoked. */
    private boolean isAbandoned;
    /** The object that the program got. If it is garbage-collected, nobody can release the lock any more. */
    private WeakReference<HeldLock> heldLock;

    /** The local deadline: until when the locks are safe to use. */
    private long deadline;
    /** When the maximum hold ends. */
    private long holdUntil = FOREVER;
    /** When the client releases the locks, after their maximum hold. */
    private long freeAt = FOREVER;
    /** When the next renewal is due, and from when the lease joins the renewal of other leases. */
    private long renewAt = FOREVER;
    private long joinAt = FOREVER;
    /** The lease's entry in the request that is renewing it, or null. The results of other requests do not count. */
    private Renewal.Entry renewal;
    private String failure = "";
    private Diagnosis diagnosis = new Diagnosis(0, 0);

    Lease(Cluster cluster, LockRequest options) {
        this.cluster = cluster;
        this.locks = List.copyOf(options.locks);
        this.ttl = options.ttl;
        this.stopTime = options.stopTime;
        this.maximumHold = options.maximumHold;
        this.traceparent = options.currentTrace();
        this.lost = options.lost;
        cluster.renewals.add(this);
    }

    static String newId() {
        byte[] id = new byte[16];
        RANDOM.nextBytes(id);
        return HexFormat.of().formatHex(id);
    }

    static String idOf(String secret) {
        try {
            byte[] hash = MessageDigest.getInstance("SHA-256").digest(HexFormat.of().parseHex(secret));
            return HexFormat.of().formatHex(hash, 0, 16);
        } catch (NoSuchAlgorithmException everyJavaHasIt) {
            throw new IllegalStateException(everyJavaHasIt);
        }
    }

    boolean hasListener() {
        return lost != null;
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

    /**
     * Sends an acquire with this request id. Its outcome counts as unknown until {@link #markNotGranted} or
     * {@link #hold}.
     */
    Map<String, Object> acquire(Call call, String requestId) throws InterruptedException {
        undecidedRequest = requestId;
        return create(call);
    }

    /** Records that the acquire has certainly not been granted. */
    synchronized void markNotGranted() {
        undecidedRequest = null;
        // A failed acquire creates no lease. So the lease exists only if a node has confirmed it earlier.
        mayExist = position != null;
    }

    /** Returns the body of a request that cancels the acquire, or null if its outcome is known. */
    synchronized Map<String, Object> cancellation() {
        return undecidedRequest == null ? null : Map.of("lease", secret, "request_id", undecidedRequest);
    }

    /** Whether the locks are still held. Unlike {@link #check}, this records no loss. */
    synchronized boolean isUsable() {
        return isHeld && loss == null && now() < Math.min(deadline, holdUntil);
    }

    // Holding locks.

    /**
     * Marks the locks as held. {@code grant} is the reply to a request that was sent at {@code sent}. Throws if the grant
     * may have ended.
     */
    HeldLock hold(long sent, Map<String, Object> grant, Map<String, Long> tokens) throws InterruptedException {
        Renewal.Entry overdue;
        synchronized (this) {
            // Count only from the grant's own reply. Renewals during the wait may have reached another lease with the
            // same secret: a delayed duplicate request creates one, after the lease that got the grant has expired.
            granted = tokens;
            locks = locks.stream().filter(lock -> tokens.containsKey(lock.get("name"))).toList();
            confirm(sent, grant);
            renewal = null; // A renewal says nothing about a grant that came after it.
            overdue = now() >= Math.min(renewAt, deadline) ? beginRenewal() : null;
        }
        if (overdue != null) {
            new Renewal(cluster, List.of(overdue)).send(); // Only a renewal shows that the lease still holds the locks.
        }
        synchronized (this) {
            if (cluster.isClosed) {
                // Nobody would renew the lock, or report its loss.
                throw new IllegalStateException("the client was closed");
            }
            if (loss != null || isPastDeadline()) {
                throw new UnavailableException("the lock was granted, but could not be renewed" + failure, true, false);
            }
            undecidedRequest = null;
            isHeld = true;
            cluster.ownLocks.add(this);
            holdUntil = maximumHold > 0 ? now() + maximumHold : FOREVER;
            HeldLock lock = new HeldLock(this, tokens, position, Attempt.of(grant));
            heldLock = new WeakReference<>(lock);
            return lock;
        }
    }

    /**
     * Reads the clock, and returns how long the lock is safe to use even if no further renewal succeeds. Throws if the
     * lock is not held.
     */
    synchronized long check() {
        return check(now());
    }

    private long check(long now) {
        if (loss == null && now >= deadline) {
            // The loss is final, even if a renewal succeeds later.
            Diagnosis.Verdict verdict = diagnosis.explain(now, ttl, cluster.renewals.pauses);
            lossCause = verdict.cause();
            markLost("no node confirmed a renewal in time: " + verdict.text());
        } else if (now >= holdUntil) {
            markLost("it was held for longer than its maximum hold of " + maximumHold + " ms");
        }
        if (loss != null) {
            throw lostError(loss);
        }
        return Math.min(deadline, holdUntil) - now;
    }

    private LockLostException lostError(String reason) {
        return new LockLostException(names() + ": the lock is not held: " + reason, lossCause);
    }

    /** Whether the lock was lost. A release is not a loss. */
    synchronized boolean wasLost() {
        return isReported;
    }

    private synchronized boolean isPastDeadline() {
        return now() >= deadline;
    }

    private void markLost(String reason) {
        loss = loss == null ? reason : loss;
    }

    /** Reports the lock as lost, unless it has been released. */
    synchronized void lose(String reason) {
        if (isHeld && !isReleased) {
            markLost(reason);
            checkDeadlines(now());
        }
    }

    /** Gives up the lock while its work may still run. The work then has the rest of the TTL to stop. */
    synchronized void abandon() {
        lose("the wait for its unfinished work was aborted");
        isAbandoned = true;
    }

    /** Reports a loss, and ends a hold that has lasted too long. Does not block. Returns when to call it again. */
    synchronized long checkDeadlines(long now) {
        if (!isHeld || isReleased) {
            return FOREVER;
        }
        if (!isReported) {
            try {
                check(now);
                warnIfForgotten();
                return Math.min(deadline, holdUntil);
            } catch (LockLostException error) {
                reportLoss(error);
            }
        }
        if (now >= freeAt) {
            freeAt = FOREVER;
            cluster.releaseLater(this::free);
        }
        return freeAt;
    }

    private void warnIfForgotten() {
        if (heldLock != null && heldLock.refersTo(null)) {
            heldLock = null;
            warn("the lock was leaked, and stays held until the process exits; close it when the work is done");
        }
    }

    void warn(String message) {
        cluster.threads.warn(names() + ": " + message);
    }

    private void reportLoss(LockLostException error) {
        if (isReported) {
            return;
        }
        isReported = true;
        long lostAt = now();
        // After the maximum hold, the holder gets the stop time, and then the client releases the lock. After other
        // losses, the lease has usually ended already.
        if (lostAt >= holdUntil) {
            freeAt = lostAt + stopTime;
        } else if (!cluster.isClosed) { // Cluster.close waits until the holder has closed the lock.
            cluster.forget(this);
        }
        // The listener and the observer each get a thread, so that they may block and use the client.
        if (lost != null) {
            lossListener = cluster.threads.startListener(() -> Callbacks.callSafely("the onLost listener", lost, error));
        }
        cluster.threads.observers.execute(() -> reporter.reportLossAfter(lossListener, lostAt, error));
        cluster.threads.warn(error.getMessage());
    }

    /** Prepares a request that belongs to the trace of the lock. */
    Call call(String path, Map<String, Object> body) {
        return new Call(cluster, path, body).trace(traceparent);
    }

    // Renewing.

    /** When the next renewal is due. */
    synchronized long renewAt(long now) {
        return isRenewable(now) ? renewAt : FOREVER;
    }

    private boolean isRenewable(long now) {
        return renewal == null && !isReleased && loss == null && (!isHeld || now < deadline - 2 * RENEWAL_MARGIN);
    }

    /** Begins a renewal if the lease is at least half-way to its next one. Otherwise returns null. */
    synchronized Renewal.Entry joinRenewal() {
        long now = now();
        return isRenewable(now) && now >= joinAt ? beginRenewal() : null;
    }

    synchronized Renewal.Entry beginRenewal() {
        long until = isHeld ? deadline - RENEWAL_MARGIN : now() + cluster.timeout;
        // The locks that the lease waits for count too, because it can get them at any moment.
        long bytes = 0;
        for (Map<String, Object> lock : locks) {
            bytes += Json.text(lock, "name").getBytes(StandardCharsets.UTF_8).length + BYTES_PER_LOCK;
        }
        renewal = new Renewal.Entry(this, ttl, until, granted == null ? null : position, bytes);
        return renewal;
    }

    /** A renewal after the release or the loss would only keep others from the locks. */
    synchronized boolean needsRenewal(Renewal.Entry entry) {
        return entry == renewal && !isReleased && loss == null;
    }

    /** Takes the result of a renewal that was sent at {@code sent}. */
    synchronized void endRenewal(Renewal.Entry entry, long sent, Map<String, Object> result, String newPosition) {
        if (entry != renewal) {
            return;
        }
        renewal = null;
        if (isGrantIn(result.get("holds"))) {
            confirm(sent, result, newPosition);
        } else {
            failure = " (its lease no longer holds it)";
            markLost("its lease no longer holds it");
        }
    }

    synchronized void noteAttempt(Renewal.Entry entry) {
        diagnosis.hasAttempted |= entry == renewal;
    }

    /** Keeps the reason for the message of a loss, which can come before the request gives up. */
    synchronized void noteFailure(Renewal.Entry entry, FailedAttempt attempt) {
        if (entry == renewal) {
            diagnosis.record(attempt, deadline - now());
        }
    }

    synchronized void failRenewal(Renewal.Entry entry, String reason, boolean isGone, long retryAt) {
        if (entry != renewal) {
            return;
        }
        renewal = null;
        failure = " (" + reason + ")";
        renewAt = retryAt;
        joinAt = retryAt;
        if (isGone) {
            markLost("its lease expired or was revoked" + failure);
        }
    }

    /** Whether {@code holds} names each lock that was granted, with its fencing token. */
    synchronized boolean isGrantIn(Object holds) {
        return granted == null || Question.tokensOf(holds).entrySet().containsAll(granted.entrySet());
    }

    /** Moves the local deadline according to the reply to a request that was sent at {@code sent}. */
    synchronized void confirm(long sent, Map<String, Object> reply) {
        confirm(sent, reply, Json.text(reply, "position"));
    }

    private void confirm(long sent, Map<String, Object> reply, String newPosition) {
        long confirmedTtl = Json.number(reply, "ttl_ms");
        // A repeated request does not renew the lease, so a part of the TTL may be over.
        long began = sent - Math.max(confirmedTtl - Json.number(reply, "remaining_ms"), 0);
        position = newPosition;
        confirm(began, confirmedTtl, Json.number(reply, "renew_after_ms"));
    }

    /**
     * Moves the local deadline after a node has confirmed the lease. The TTL starts when the node <em>receives</em> the
     * request, so the client counts from {@code sent}, which is earlier. It subtracts 1% for clocks that run at
     * different rates, 250 ms for scheduling, and the time that the holder needs to stop.
     */
    synchronized void confirm(long sent, long confirmedTtl, long renewAfter) {
        if (isHeld && isPastDeadline()) {
            return; // Too late: the program may have seen the loss already.
        }
        deadline = sent + confirmedTtl * 99 / 100 - 250 - stopTime;
        renewAt = sent + Math.max(Math.min(renewAfter, confirmedTtl / 3), confirmedTtl / 20);
        joinAt = sent + (renewAt - sent) / 2;
        failure = "";
        diagnosis = new Diagnosis(sent, renewAt);
    }

    static boolean isLeaseGone(PalisadeException error) {
        return error instanceof RefusedException refused && LEASE_GONE_CODES.contains(refused.code());
    }

    /** Whether the cluster has refused a request of a holder because it no longer holds the lock. */
    static boolean hasHoldEnded(RefusedException error) {
        return isLeaseGone(error) || error.code().equals("token_stale");
    }

    // Releasing locks.

    /**
     * Records the result of a job, which releases its lock. Throws unless the cluster confirms the result. If the lock
     * was already lost, the caller must still call {@link #release}.
     */
    void finish(Map<String, Object> result) throws InterruptedException {
        Map<String, Object> body = new HashMap<>(result);
        synchronized (this) {
            check();
            isReleased = true;
            markLost("it has been released");
            granted.forEach((lock, token) -> body.putAll(Map.of("lock", lock, "token", token, "lease", secret)));
        }
        long releasedAt = now();
        LockLostException lossError = null;
        boolean isGone = false;
        try {
            call("/v1/finish", body).until(releasedAt + Math.max(ttl, MIN_FINISH_TIMEOUT)).release().answer();
            isGone = !isCreatedFirst;
        } catch (RefusedException error) {
            if (!hasHoldEnded(error)) {
                throw new UnavailableException(error.getMessage(), error.maybeApplied(), false);
            }
            lossError = lostError("its result was not recorded (" + error.getMessage() + ")");
            synchronized (this) {
                reportLoss(lossError);
            }
            throw lossError;
        } finally {
            try {
                if (isGone) {
                    cluster.forget(this);
                } else if (lossError != null) {
                    revokeLater();
                } else {
                    free();
                }
            } finally {
                reporter.reportEnd(releasedAt, lossError);
            }
        }
    }

    /**
     * Releases the lock. Throws if the lock was already lost. A second call does nothing.
     *
     * <p>Some applications stop their work only when this returns. So it does not wait for a node after a loss, or past
     * the local deadline.
     */
    void release() {
        LockLostException error = null;
        long waitUntil;
        synchronized (this) {
            if (isReleased || isAbandoned) {
                return;
            }
            try {
                check();
            } catch (LockLostException wasLost) {
                error = wasLost;
                reportLoss(error);
            }
            isReleased = true;
            markLost("it has been released");
            // An exiting JVM could halt before a background thread has sent the revocation.
            waitUntil = error == null || Cluster.isJvmExiting() ? deadline : now();
        }
        long releasedAt = now();
        try {
            if (isCampaigning == null || Callbacks.awaitReturn(lossListener, stopTime)) {
                free(waitUntil);
            } else {
                // The listener may still be stopping the leader's work. It may also be waiting for this thread.
                lossListener.whenComplete((returned, failure) -> cluster.releaseLater(this::free));
            }
        } finally {
            reporter.reportEnd(releasedAt, error);
        }
        if (error != null) {
            throw error;
        }
    }

    /** Cleans up after a failed acquire: ends the lease if it may exist, with {@code executor}. */
    void giveUp(Executor executor) {
        synchronized (this) {
            isReleased = true;
        }
        if (mayExist) {
            executor.execute(this::free);
        } else {
            cluster.forget(this);
        }
    }

    void free() {
        free(FOREVER);
    }

    /**
     * Ends the lease, which releases its locks and ends its waits. An interrupt does not stop this method. If no node
     * confirms the end within {@link #MAX_RELEASE_WAIT} and before {@code latest}, the client keeps trying in the
     * background.
     */
    private void free(long latest) {
        boolean wasInterrupted = Thread.interrupted();
        boolean isFree = false;
        for (long until = now() + MAX_RELEASE_WAIT; !isFree && now() < Math.min(until, latest); ) {
            try {
                revoke(until, latest);
                isFree = true;
            } catch (InterruptedException error) {
                wasInterrupted = true;
            } catch (UnavailableException notYet) {
                break;
            } catch (PalisadeException error) {
                warnNotReleased(error);
                isFree = true;
            }
        }
        if (isFree) {
            cluster.forget(this);
        } else {
            revokeLater();
        }
        if (wasInterrupted) {
            Thread.currentThread().interrupt();
        }
    }

    private void revokeLater() {
        if (isHeld) {
            locks.forEach(lock -> cluster.freeing.put(lock.get("name"), now() + MAX_RELEASE_WAIT));
        }
        cluster.releaseLater(this::retryRevocation);
    }

    /**
     * Tries for one TTL, and for a former leader as long as it campaigns. Leases do not expire during an outage, so its
     * old lease would block the next election.
     */
    private void retryRevocation() {
        try {
            revoke(now() + ttl, FOREVER);
        } catch (PalisadeException | InterruptedException error) {
            if (error instanceof UnavailableException && isCampaigning != null && isCampaigning.get()) {
                // Back off, because some errors come at once. A timer would need a new thread.
                LockSupport.parkNanos(TimeUnit.MILLISECONDS.toNanos(Call.MAX_PAUSE));
                cluster.releaseLater(this::retryRevocation);
            } else {
                warnNotReleased(error);
            }
        } finally {
            cluster.forget(this);
            locks.forEach(lock -> cluster.freeing.remove(lock.get("name")));
        }
    }

    private void revoke(long until, long latest) throws InterruptedException {
        try {
            Map<String, Object> cancel = cancellation();
            if (cancel != null) {
                // The request may have been granted, or may still arrive. Cancelling it frees the lock even before its
                // minimum hold is over.
                call("/v1/cancel", cancel).until(until).neverAfter(latest).release().answer();
            }
            call("/v1/leases/revoke", Map.of("lease", secret)).until(until).neverAfter(latest).release().answer();
        } catch (RefusedException error) {
            if (!isLeaseGone(error)) {
                throw error;
            }
        }
    }

    private void warnNotReleased(Exception error) {
        LOG.log(System.Logger.Level.WARNING, names() + ": the lock could not be released and becomes free after its TTL of "
                + ttl + " ms: " + error.getMessage());
    }
}
