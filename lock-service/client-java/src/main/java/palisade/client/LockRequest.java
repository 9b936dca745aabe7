package palisade.client;

import static palisade.client.BootClock.now;

import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Collection;
import java.util.Collections;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Consumer;
import java.util.function.Predicate;

/**
 * Describes which locks to acquire, and with which options. You can call {@link #acquire} any number of times.
 *
 * <p>Each acquire uses a lease of its own. One request creates the lease, and acquires the lock or waits for it. A request
 * with metadata creates its lease first.
 */
public final class LockRequest {
    private static final System.Logger LOG = System.getLogger("palisade.client");
    private static final long FOREVER = Long.MAX_VALUE / 2;
    /** The longest time for which one HTTP request waits at a node. A longer wait needs several requests. */
    private static final long MAX_POLL = 50_000;
    private static final Set<String> LOCK_HELD_CODES = Set.of("lock_held", "held_back");
    /**
     * These codes can end a wait before its timeout: after an outage, or because the cluster's settings limit waits.
     */
    private static final Set<String> WAIT_ENDED_CODES = Set.of("lease_ended", "lease_not_found", "grant_ended", "wait_timeout");

    private final PalisadeClient client;
    final List<Map<String, Object>> locks = new ArrayList<>();
    /** Whether only one of the locks is wanted. */
    private final boolean isOneOf;
    private final Map<String, Object> options = new HashMap<>();
    private String owner;
    private Map<String, String> metadata = Map.of();
    private long timeout = FOREVER;
    private boolean throughOutages;
    /** Whether the cluster records the hold. It is set only in the copy that {@link #asJob} makes. */
    private boolean isJob;
    long ttl = 15_000;
    long stopTime = 1_000;
    long maximumHold;
    String traceparent;
    Consumer<LockLostException> lost;
    private Consumer<Holder> leaderListener;

    LockRequest(PalisadeClient client, Collection<String> names, boolean isOneOf) {
        this.client = client;
        this.isOneOf = isOneOf;
        this.owner = client.owner;
        names.forEach(this::add);
    }

    /** Copies a request. */
    LockRequest(LockRequest other) {
        this(other.client, List.of(), other.isOneOf);
        other.locks.forEach(lock -> locks.add(new HashMap<>(lock)));
        options.putAll(other.options);
        owner = other.owner;
        metadata = other.metadata;
        timeout = other.timeout;
        throughOutages = other.throughOutages;
        ttl = other.ttl;
        stopTime = other.stopTime;
        maximumHold = other.maximumHold;
        traceparent = other.traceparent;
        lost = other.lost;
        leaderListener = other.leaderListener;
    }

    /** Adds another lock. The client acquires all locks together, or none. */
    public LockRequest and(String name) {
        checkNotOneOf("and(...)");
        add(name);
        return this;
    }

    private void checkNotOneOf(String method) {
        if (isOneOf) {
            throw new IllegalArgumentException("lockOneOf does not work with " + method);
        }
    }

    private void add(String name) {
        if (name == null || name.isEmpty()) {
            throw new IllegalArgumentException("a lock needs a name");
        }
        Map<String, Object> lock = new HashMap<>();
        lock.put("name", name);
        locks.add(lock);
    }

    /** Asks for the last named lock in shared mode. Other programs can hold it at the same time if they do the same. */
    public LockRequest shared() {
        return mode(Map.of("mode", "shared"));
    }

    /**
     * Asks for {@code permits} of the {@code limit} permits of the last named lock. All programs must give the same
     * limit. The fencing tokens of permits cannot be compared.
     */
    public LockRequest permits(int permits, int limit) {
        return mode(Map.of("mode", "permits", "permits", permits, "limit", limit));
    }

    private LockRequest mode(Map<String, Object> mode) {
        checkNotOneOf("shared() or permits(...)");
        Map<String, Object> lock = locks.get(locks.size() - 1);
        if (lock.size() > 1) {
            throw new IllegalArgumentException("call shared() or permits(...) at most once for each lock");
        }
        lock.putAll(mode);
        return this;
    }

    /**
     * Converts to milliseconds, and rounds up. Also accepts {@code ChronoUnit.FOREVER.getDuration()}, whose
     * milliseconds do not fit into a {@code long}.
     */
    private static long milliseconds(Duration time) {
        if (time.isNegative()) {
            throw new IllegalArgumentException("a duration cannot be negative: " + time);
        }
        return time.getSeconds() < FOREVER / 1_000 ? time.plusNanos(999_999).toMillis() : FOREVER;
    }

    /** How long to wait for the lock. With zero, the client tries only once. By default, there is no limit. */
    public LockRequest timeout(Duration time) {
        timeout = milliseconds(time);
        return this;
    }

    /** How long others must wait for the lock if this process dies; 15 s by default. */
    public LockRequest ttl(Duration time) {
        ttl = milliseconds(time);
        return this;
    }

    /**
     * How long your work needs to stop when the lock is lost; 1 s by default. The client reports a loss this much
     * earlier.
     */
    public LockRequest stopTime(Duration time) {
        stopTime = milliseconds(time);
        return this;
    }

    /** For this time, nobody else gets the lock, even if you release or lose it earlier. Only for exclusive locks. */
    public LockRequest minimumHold(Duration time) {
        options.put("minimum_hold_ms", milliseconds(time));
        return this;
    }

    /**
     * The longest time for which you may hold the lock. Use it for work that could hang. After this time, the lock
     * counts as lost. The client releases it when the {@link #stopTime} has passed as well. By default, there is no
     * limit.
     */
    public LockRequest maximumHold(Duration time) {
        if (time.isZero()) {
            throw new IllegalArgumentException("the maximum hold must be longer than zero");
        }
        maximumHold = milliseconds(time);
        return this;
    }

    /** For {@link #once}: how many attempts the run may have, counting those of all processes; 3 by default. */
    public LockRequest maxAttempts(int attempts) {
        if (attempts < 1) {
            throw new IllegalArgumentException("a run needs at least 1 attempt, not " + attempts);
        }
        options.put("max_attempts", attempts);
        return this;
    }

    /**
     * For {@link #once}: tries the run again even if its last attempt has failed. By default, only an unfinished attempt
     * is repeated.
     */
    public LockRequest retryFailed() {
        options.put("retry_failed", true);
        return this;
    }

    /**
     * For {@link #once} and {@link #record}: when the job's next success is due, if this call succeeds. Give the next
     * scheduled start, plus the time that the job may take. After this date, the job is shown as overdue.
     */
    public LockRequest nextDue(Instant date) {
        if (date == null) {
            throw new IllegalArgumentException("the date of nextDue(...) cannot be null");
        }
        options.put("next_due_unix_ms", date.toEpochMilli());
        return this;
    }

    /** A text that everybody can read while the lock is held, such as the holder's address. */
    public LockRequest value(String text) {
        options.put("value", text);
        return this;
    }

    /** A name that shows people who holds the lock. By default, it is the client's owner. */
    public LockRequest owner(String name) {
        if (name == null) {
            throw new IllegalArgumentException("the owner cannot be null");
        }
        owner = name;
        return this;
    }

    /**
     * Texts that describe the holder to people and tools, which read them from its lease. They cost one more request
     * for each acquire.
     */
    public LockRequest metadata(Map<String, String> values) {
        if (values == null || values.entrySet().stream().anyMatch(entry -> entry.getKey() == null || entry.getValue() == null)) {
            throw new IllegalArgumentException("the metadata, its keys and its values cannot be null");
        }
        metadata = Map.copyOf(values);
        return this;
    }

    /** Sets a listener that is called if the lock is lost. The listener runs in a background thread, and may block. */
    public LockRequest onLost(Consumer<LockLostException> listener) {
        lost = listener;
        return this;
    }

    /**
     * Sets a listener for {@link #lead}. It is called with the new leader whenever another process becomes the leader,
     * and with null when nobody leads.
     */
    public LockRequest onLeader(Consumer<Holder> listener) {
        leaderListener = listener;
        return this;
    }

    /** Keeps waiting until the timeout if no node answers, as {@link #lead}, {@link #once} and {@link #record} always do. */
    public LockRequest throughOutages() {
        throughOutages = true;
        return this;
    }

    /**
     * The W3C trace context to send with the requests that acquire and release the lock. By default, the client uses
     * the current span of OpenTelemetry, if the program has OpenTelemetry's API.
     */
    public LockRequest traceparent(String parent) {
        if (!parent.matches("[0-9a-f]{2}-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2}")) {
            throw new IllegalArgumentException("this is not a valid traceparent: " + parent);
        }
        traceparent = parent;
        return this;
    }

    String currentTrace() {
        return traceparent != null ? traceparent : client.traces.current();
    }

    /**
     * Waits for the locks. An interrupt ends the wait: the client leaves the queue, and releases any granted lock.
     *
     * <p>Only a {@link FencedLock} is reentrant. A thread that asks for its own lock inside {@code call} or
     * {@code lead}, or while it holds a {@code FencedLock}, gets a {@link LockHeldException} with the code
     * {@code already_held}. After {@code acquire}, another thread may close the lock. So a second request waits, and
     * logs a warning.
     *
     * @throws LockHeldException if the locks do not become free in time
     * @throws UnavailableException if no node answers, the timeout ends during the wait after a restore, or the process cannot
     *     start the threads that renew the lock and report its loss
     * @throws RefusedException if the cluster rejects the request
     * @throws InterruptedException if the thread is interrupted
     */
    public HeldLock acquire() throws InterruptedException {
        return acquire(null);
    }

    /**
     * Returns the lock as a reentrant {@link java.util.concurrent.locks.Lock}, with the options that are set now. It
     * must be one exclusive lock.
     */
    public FencedLock asLock() {
        checkOneExclusiveLock("asLock()");
        if (timeout != FOREVER) {
            throw new IllegalArgumentException("asLock() does not work with timeout(...): pass the time to tryLock");
        }
        return new FencedLock(names(), new LockRequest(this), client.fencedHolds);
    }

    private void checkOneExclusiveLock(String method) {
        if (isOneOf || locks.size() > 1 || locks.get(0).containsKey("mode")) {
            throw new IllegalArgumentException(method + " does not work with lockOneOf, and(...), shared() or permits(...)");
        }
    }

    /** In an election, adds the id of each new lease to {@code ownLeaseIds}. Otherwise, {@code ownLeaseIds} is null. */
    private HeldLock acquire(Set<String> ownLeaseIds) throws InterruptedException {
        // A renewal is due after a third of the TTL. The rest must cover the margins of Lease.confirm (1% and 250 ms),
        // 500 ms for the renewal, and the stop time.
        long smallest = (long) Math.ceil((750 + stopTime) / (1 - 0.01 - 1.0 / 3));
        if (ttl < smallest) {
            throw new IllegalArgumentException("a ttl of " + ttl + " ms is too short to stop in " + stopTime
                    + " ms: use " + smallest + " ms or more");
        }
        if (!options.containsKey("once") && (options.containsKey("max_attempts") || options.containsKey("retry_failed"))) {
            throw new IllegalArgumentException("maxAttempts(...) and retryFailed() work only with once(...)");
        }
        if (!isJob && options.containsKey("next_due_unix_ms")) {
            throw new IllegalArgumentException("nextDue(...) works only with once(...) and record(...)");
        }
        Reporter reporter = new Reporter(client, lockNames());
        reporter.reportWait();
        HeldLock lock;
        try {
            lock = waitForLocks(ownLeaseIds, reporter);
        } catch (InterruptedException | RuntimeException | Error error) {
            reporter.reportFailure(error);
            throw error;
        }
        reporter.reportGrant(List.copyOf(lock.tokens.keySet()), lock.tokens.values().iterator().next());
        return lock;
    }

    private HeldLock waitForLocks(Set<String> ownLeaseIds, Reporter reporter) throws InterruptedException {
        long until = now() + timeout;
        UnavailableException outage = null;
        // The rejection of the latest request that could wait, if it was for a limit.
        RefusedException limit = null;
        Map<String, Object> cancellation = null;
        // Otherwise, a request that does not wait would find this client's previous lease.
        while (locks.stream().anyMatch(lock -> now() < client.cluster.freeing.getOrDefault(lock.get("name"), Long.MIN_VALUE))) {
            Thread.sleep(1);
        }
        // Only a refusal shows that this thread would wait for itself.
        boolean mayWait = timeout > 0 && !waitsForItself(_ -> true) && !mayWaitForItself(_ -> true);
        while (true) {
            Lease lease = client.newLease(this);
            lease.reporter = reporter;
            if (ownLeaseIds != null) {
                ownLeaseIds.add(lease.id);
            }
            try {
                if (cancellation != null) {
                    cancelAbandoned(limited(lease.call("/v1/cancel", cancellation), until, true));
                    cancellation = null;
                }
                if (!metadata.isEmpty()) {
                    createLease(lease, until, outage != null);
                }
                return requestLocks(lease, mayWait, until, outage != null);
            } catch (PalisadeException error) {
                if (!error.maybeApplied()) {
                    lease.markNotGranted();
                }
                boolean isEarlierUnknown = cancellation != null;
                cancellation = isEarlierUnknown ? cancellation : lease.cancellation();
                lease.giveUp(client.cluster::releaseLater);
                if (error instanceof UnavailableException latest) {
                    outage = isEarlierUnknown || outage != null && outage.maybeApplied() ? latest.withUnknownOutcome() : latest;
                }
                if (mayWait) {
                    limit = error instanceof RefusedException refused && Call.LIMIT_CODES.contains(refused.code()) ? refused : null;
                    if (limit != null) {
                        // If a try without a wait finds the lock held, only the queue is full. Other limits reject the try too.
                        mayWait = false;
                        continue;
                    }
                }
                if (!mayAskAgain(error, mayWait, until, throughOutages || ownLeaseIds != null)) {
                    if (isEarlierUnknown && error instanceof RefusedException refused) {
                        throw Call.refused(refused.problem, true);
                    }
                    throw error instanceof RefusedException refused ? toClientError(refused) : outage;
                }
                if (!mayWait) {
                    checkNotHeldByThisThread(error instanceof RefusedException refused ? refused.problem : Map.of());
                }
            } catch (InterruptedException | RuntimeException | Error error) {
                lease.giveUp(Runnable::run);
                throw error;
            }
            if (mayWait || limit != null) {
                long pause = Math.max(ThreadLocalRandom.current().nextLong(1_000), limit == null ? 0 : Call.retryAfter(limit.problem));
                Thread.sleep(Math.min(pause, Math.max(until - now(), 0)));
            }
            mayWait = now() < until;
        }
    }

    /**
     * Cancels a request that was abandoned in an outage. Its first cancel is tried for only one TTL, and the outage may be
     * longer. No new request is sent until this has worked, so an outage leaves at most one that the cluster could grant.
     */
    private static void cancelAbandoned(Call cancel) throws InterruptedException {
        try {
            cancel.answer();
        } catch (RefusedException error) {
            if (!Lease.isLeaseGone(error)) {
                throw error;
            }
        }
    }

    /**
     * Throws if this thread would wait for a lock that only it can release. Warns if another thread could release it.
     */
    private void checkNotHeldByThisThread(Map<String, Object> refusal) {
        Predicate<Object> hasQueue = name -> "queued".equals(refusal.get("reason")) && name.equals(refusal.get("lock"));
        if (waitsForItself(hasQueue)) {
            String detail = names() + ": this thread already holds the lock";
            throw new LockHeldException(Map.of("code", "already_held"), detail, false);
        }
        if (mayWaitForItself(hasQueue)) {
            LOG.log(System.Logger.Level.WARNING, names() + ": this thread acquired the lock earlier, and now waits until another"
                    + " thread closes it");
        }
    }

    private boolean waitsForItself(Predicate<Object> hasQueue) {
        Predicate<Map<String, Object>> isBlocked = lock -> client.cluster.ownLocks.isBlocking(lock, hasQueue);
        return isOneOf ? locks.stream().allMatch(isBlocked) : locks.stream().anyMatch(isBlocked);
    }

    private boolean mayWaitForItself(Predicate<Object> hasQueue) {
        // It is normal for a dispatcher to have acquired all locks of its list.
        return !isOneOf && locks.stream().anyMatch(lock -> client.cluster.ownLocks.isMaybeBlocking(lock, hasQueue));
    }

    private Map<String, Object> leaseFields(Lease lease) {
        return Map.of("lease", lease.secret, "ttl_ms", ttl, "owner", owner);
    }

    /** Sets for how long a call is retried that comes before the wait, or begins it. The wait ends at {@code until}. */
    private Call limited(Call call, long until, boolean isInOutage) {
        if (isInOutage && until < now() + client.cluster.timeout) {
            return call.until(Math.max(until, now() + Call.ATTEMPT_TIMEOUT));
        }
        return timeout == 0 ? call : call.patientUntil(Math.max(until, now()) + client.cluster.timeout);
    }

    private void createLease(Lease lease, long until, boolean isInOutage) throws InterruptedException {
        Map<String, Object> body = new HashMap<>(leaseFields(lease));
        body.put("metadata", metadata);
        Call create = limited(client.call("/v1/leases", body), until, isInOutage);
        lease.isCreatedFirst = true;
        Map<String, Object> created = lease.create(create);
        lease.confirm(create.sent(), created);
    }

    /** Requests the locks. A long wait is a series of HTTP requests, which all have the same body. */
    private HeldLock requestLocks(Lease lease, boolean mayWait, long until, boolean isInOutage) throws InterruptedException {
        String path = isJob ? "/v1/start" : "/v1/acquire";
        String id = Lease.newId();
        Map<String, Object> body = new HashMap<>(options);
        body.putAll(leaseFields(lease));
        body.putAll(Map.of("request_id", id, "wait_ms", 0L));
        body.putAll(isJob ? Map.of("lock", lockNames().get(0)) : isOneOf ? Map.of("one_of", lockNames()) : Map.of("locks", locks));
        Call acquire = limited(client.call(path, body), until, isInOutage);
        Map<String, Object> reply = lease.acquire(mayWait ? acquire.beginningWait(until) : acquire, id);
        long latest = Math.max(until, now()) + client.cluster.timeout;
        // A node can hang after it has granted the lock. Short requests let the client learn of the grant soon.
        long poll = Math.min(Json.number(body, "wait_ms"), Math.min(ttl / 2, MAX_POLL));
        // A faulty proxy can deliver a lost response to any later request, and so shift all responses after it.
        long uncertainSince = acquire.uncertainSince();
        while (!Boolean.TRUE.equals(reply.get("granted"))) {
            // A job stays with its request. One that it had given up could be granted, and use up an attempt.
            acquire = client.call(path, body).until(latest).waiting(poll).patientUntil(isJob ? 0 : latest);
            reply = continueWait(lease, acquire, id);
            uncertainSince = Math.min(uncertainSince, acquire.uncertainSince());
        }
        Map<String, Long> tokens = new LinkedHashMap<>();
        Map<String, Long> granted = Question.tokensOf(reply.get("locks"));
        lockNames().stream().filter(granted::containsKey).forEach(name -> tokens.put(name, granted.get(name)));
        return lease.hold(Math.min(uncertainSince, acquire.sent()), reply, Collections.unmodifiableMap(tokens));
    }

    /** The request is in the queue. So it may be granted after any error that is not the cluster's decision about it. */
    private static Map<String, Object> continueWait(Lease lease, Call poll, String id) throws InterruptedException {
        try {
            return lease.acquire(poll, id);
        } catch (UnavailableException error) {
            throw error.withUnknownOutcome();
        } catch (RefusedException error) {
            throw Call.DECISION_CODES.contains(error.code()) ? error : Call.refused(error.problem, true);
        }
    }

    private List<String> lockNames() {
        return locks.stream().map(lock -> (String) lock.get("name")).toList();
    }

    private String names() {
        List<String> names = lockNames();
        return isOneOf && names.size() > 1
                ? "one of " + names.size() + " locks (" + names.get(0) + ", ...)" : String.join(", ", names);
    }

    private boolean mayAskAgain(PalisadeException error, boolean hasWaited, long until, boolean throughOutages) {
        if (error instanceof RefusedException refused) {
            long left = until - now();
            // The end of a lease does not say what blocks the lock, such as a restore. A last try without a wait does.
            boolean lacksReason = hasWaited && Lease.isLeaseGone(refused);
            // If an administrator revoked the lease, the client must not join the queue again.
            return LOCK_HELD_CODES.contains(refused.code()) && !hasWaited && left > 0
                    || WAIT_ENDED_CODES.contains(refused.code()) && !refused.isRevoked() && (left >= 1_000 || lacksReason);
        }
        // A rejected certificate does not count as an outage if no node has ever answered this client.
        boolean isUntrusted = ((UnavailableException) error).isUntrusted && !client.cluster.hasAnswered;
        boolean isOutage = throughOutages && !isUntrusted && now() < until;
        if (isOutage) {
            LOG.log(System.Logger.Level.WARNING, "still trying: " + error.getMessage());
        }
        return isOutage;
    }

    /**
     * If the lock did not become free, returns a {@link LockHeldException} whose advice names the methods of this
     * client. Returns a {@link RunFailedException} for a run that has failed, an {@link UnavailableException} in the wait
     * after a restore, and other errors unchanged.
     */
    private PalisadeException toClientError(RefusedException error) {
        if (error.isAfterRestore()) {
            // Not LockHeldException, which tells the program that another process does the work.
            return UnavailableException.because(names() + ": " + error.getMessage(), error.maybeApplied());
        }
        Map<String, Object> problem = error.problem;
        String detail = String.valueOf(problem.get("detail"));
        if (error.code().equals("run_failed")) {
            return new RunFailedException(problem, detail);
        }
        String reason = detail.split(";", 2)[0];
        if (WAIT_ENDED_CODES.contains(error.code())) {
            int why = problem.containsKey("reason") || problem.containsKey("lease_end") ? reason.indexOf(": ") : -1;
            reason = names() + " did not become free in time" + (why < 0 ? "" : reason.substring(why));
        } else if (!LOCK_HELD_CODES.contains(error.code())) {
            return error;
        }
        return new LockHeldException(problem, reason + "; try again later, or wait longer with timeout(...)",
                error.maybeApplied());
    }

    /**
     * Acquires the lock, calls {@code work}, releases the lock, and returns the result of {@code work}.
     *
     * <p>The work must not return an unfinished {@code Future}, {@code CompletionStage}, {@code Thread} or
     * {@code Process}, or a {@code Stream}, not even inside an array or one of the JDK's containers. If it does, this method
     * closes streams, cancels scheduled tasks that are not due, keeps the lock until the other work has ended, and then throws.
     * It cannot see a task that the work starts but does not return. {@code once}, {@code record} and {@code lead} do the same.
     *
     * <p>If the lock is lost or the thread is interrupted during that wait, the client reports a loss, cancels, interrupts or
     * terminates the returned work, and lets the lease expire. Java cannot interrupt the task of a {@code CompletableFuture}, so
     * stop it from {@link #onLost}.
     *
     * @throws IllegalArgumentException if the work has returned unfinished work
     * @throws LockLostException after the work, if the lock was lost: somebody else may have held it since
     * @throws Exception any exception of {@code work} or of {@link #acquire}
     */
    public <T> T call(Callable<T> work) throws Exception {
        return acquire().runAndClose(() -> work.call());
    }

    /**
     * Acquires the lock and runs {@code job}, unless the run, such as a date or a version, has already succeeded. The
     * cluster records a success if the job returns, and a failure if it throws.
     *
     * <p>If the lock is lost or the thread is interrupted, the attempt is unfinished, and a process that waits takes
     * over. So work that dies before its result is recorded runs again.
     *
     * <p>After an interrupt, this method throws the job's exception if there is one, or else
     * {@code InterruptedException}. A job that catches an interrupt must throw or restore the thread's interrupt flag,
     * or the client cannot detect the interrupt.
     *
     * <p>The job history records only the class of an exception. To store a message, throw a {@link JobException}.
     *
     * <p>If javac reports "void cannot be converted to Object", add braces: <code>lock -&gt; { work(); }</code>.
     *
     * @return true if this call has done the run, and false if the run had already succeeded
     * @throws RunFailedException if the run gets no further attempt
     * @throws LockLostException after the job, if the lock was lost
     * @throws UnavailableException if an outage lasts until the timeout, or if no node confirms the success
     */
    public <E extends Exception> boolean once(String run, Job<E> job) throws E, InterruptedException {
        if (run == null) {
            throw new IllegalArgumentException("once(...) needs the name of a run, such as a date or a version");
        }
        LockRequest request = asJob("once(...)", job);
        request.options.put("once", run);
        HeldLock lock;
        try {
            lock = request.acquire();
        } catch (RefusedException error) {
            if (error.code().equals("run_done")) {
                return false;
            }
            throw error;
        }
        JobRunner.run(lock, job);
        return true;
    }

    /**
     * The same for a job that has a value. The attempt fails if the value is {@linkplain #call unfinished work}, a
     * {@code Future} that has failed, or a {@code Process} whose exit status is not 0.
     *
     * <p>If javac reports "void cannot be converted to Object", add braces: <code>lock -&gt; { work(); }</code>.
     */
    @SuppressWarnings("overloads") // It is the more specific one, so no call is ambiguous.
    public <E extends Exception> boolean once(String run, Job.WithValue<E> job) throws E, InterruptedException {
        return once(run, (Job<E>) job);
    }

    /** Like {@link #once} without a run: every call runs {@code job}, and the cluster records the hold and its result. */
    public <E extends Exception> void record(Job<E> job) throws E, InterruptedException {
        JobRunner.run(asJob("record(...)", job).acquire(), job);
    }

    /**
     * The same for a job that has a value, which is checked as in {@link #once(String, Job.WithValue)}.
     *
     * <p>If javac reports "void cannot be converted to Object", add braces: <code>lock -&gt; { work(); }</code>.
     */
    @SuppressWarnings("overloads")
    public <E extends Exception> void record(Job.WithValue<E> job) throws E, InterruptedException {
        record((Job<E>) job);
    }

    private LockRequest asJob(String method, Job<?> job) {
        checkOneExclusiveLock(method);
        if (job == null) {
            throw new IllegalArgumentException(method + " needs a job");
        }
        LockRequest request = new LockRequest(this);
        request.isJob = true;
        return request.throughOutages();
    }

    /** What a leader does. */
    @FunctionalInterface
    public interface Leader<T, E extends Exception> {
        /**
         * Does the leader's work. It should call {@link HeldLock#check} often, and must stop if the leadership is lost.
         */
        T lead(HeldLock leadership) throws E;
    }

    /**
     * Waits until this process holds the lock, and calls {@code leader}. If the lock is lost, waits and calls
     * {@code leader} again. Returns when {@code leader} returns while the lock is still held.
     *
     * <p>An exception after a loss is only logged. The lease is revoked when {@code leader} and the {@link #onLost}
     * listener have returned, so they must first wait for the tasks that they have started. {@link #call} says what
     * happens if {@code leader} returns such a task.
     *
     * <p>The wait continues through outages. An interrupt or {@link PalisadeClient#close} ends it.
     *
     * <p>Do not interrupt this thread from the {@code onLost} listener, because that withdraws the candidate from the
     * election. Signal your work in another way.
     */
    public <T, E extends Exception> T lead(Leader<T, E> leader) throws E, InterruptedException {
        checkNotOneOf("lead(...), because each of the locks would have a leader");
        Set<String> ownLeaseIds = ConcurrentHashMap.newKeySet();
        AtomicBoolean isCampaigning = new AtomicBoolean(true);
        Thread leaderWatcher = Cluster.daemon("palisade-leader").newThread(() -> reportLeaders(ownLeaseIds));
        try {
            if (leaderListener != null) {
                leaderWatcher.start();
            }
            while (true) {
                HeldLock leadership = acquire(ownLeaseIds);
                leadership.lease.isCampaigning = isCampaigning;
                try {
                    return leadership.<T, E>runAndClose(() -> leader.lead(leadership));
                } catch (LockLostException error) {
                    if (!leadership.lease.wasLost()) {
                        throw error; // The error is about another lock, not about the leadership.
                    }
                } catch (Throwable error) {
                    if (!leadership.lease.wasLost() || error instanceof VirtualMachineError || isCancellation(error)) {
                        throw error;
                    }
                    LOG.log(System.Logger.Level.WARNING, names() + ": the work failed after the leadership was lost", error);
                }
            }
        } finally {
            isCampaigning.set(false);
            leaderWatcher.interrupt();
        }
    }

    /** Whether the client is closed or this thread was interrupted. The cause of a future's failure is from another thread. */
    private boolean isCancellation(Throwable error) {
        return client.cluster.isClosed || Thread.currentThread().isInterrupted() || JobRunner.withCauses(error)
                .takeWhile(cause -> !(cause instanceof ExecutionException || cause instanceof CompletionException))
                .anyMatch(InterruptedException.class::isInstance);
    }

    /**
     * Tells the listener of every change of the leader, until the thread is interrupted. A leader whose lease is in
     * {@code ownLeaseIds} is this process, and is not reported.
     */
    private void reportLeaders(Set<String> ownLeaseIds) {
        String name = (String) locks.get(0).get("name");
        long known = 0;
        try {
            while (!client.cluster.isClosed) {
                try {
                    Map<String, Object> view = client.view(name);
                    Map<String, Object> leader = Json.objects(view.get("holders")).stream().findFirst().orElse(Map.of());
                    long token = Json.number(leader, "token");
                    if (token != known && !ownLeaseIds.contains(String.valueOf(leader.get("lease_id")))) {
                        Callbacks.callSafely("the onLeader listener", leaderListener, token == 0 ? null : Holder.of(leader));
                    }
                    known = token;
                    // Watch from the position of the read, so that no change is missed.
                    awaitChange(name, Json.text(view, "position"));
                } catch (PalisadeException error) {
                    LOG.log(System.Logger.Level.WARNING, "cannot determine the leader of " + name + ": " + error.getMessage());
                    Thread.sleep(1_000);
                }
            }
        } catch (InterruptedException | IllegalStateException end) {
            // The election is over, or the client is closed.
        }
    }

    private void awaitChange(String name, String position) throws InterruptedException {
        try (Watch events = client.watch(name).after(position)) {
            String type;
            do {
                type = events.next().type();
            } while (type.equals("queued") || type.equals("wait_ended"));
        }
    }
}
