package palisade.client;

import static palisade.client.BootClock.now;

import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ThreadLocalRandom;
import java.util.function.Consumer;
import java.util.stream.Collectors;

/**
 * Which locks to take, and how. {@link #acquire} takes them, any number of times.
 *
 * <p>Each time they get a lease of their own. A free lock takes one request, which also creates the lease. For a lock that
 * is taken, the lease is created first, and renewed during the wait: a program that is killed then leaves the queue within
 * its TTL.
 */
public final class LockRequest {
    private static final System.Logger LOG = System.getLogger("palisade.client");
    private static final long FOREVER = Long.MAX_VALUE / 2;
    /** The longest that the cluster lets a request wait. After that it queues again. */
    private static final long LONGEST_WAIT = 24 * 3_600_000;
    /** The longest that a node holds an HTTP request back. */
    private static final long LONGEST_POLL = 50_000;
    private static final Set<String> IS_TAKEN = Set.of("lock_held", "held_back");
    /** The wait ended early: after an outage, or because the cluster's settings allow no longer one. */
    private static final Set<String> WAIT_IS_OVER = Set.of("lease_ended", "lease_not_found", "grant_ended", "wait_timeout");

    private final PalisadeClient client;
    final List<Map<String, Object>> locks = new ArrayList<>();
    private final Map<String, Object> options = new HashMap<>();
    private long timeout = FOREVER;
    private boolean throughOutages;
    long ttl = 15_000;
    long stopTime = 1_000;
    long maximumHold;
    String traceparent;
    Consumer<LockLostException> lost;
    private Consumer<Holder> leaderListener;

    LockRequest(PalisadeClient client, String name) {
        this.client = client;
        and(name);
    }

    /** Acquires another lock as well: all of them at once, or none. */
    public LockRequest and(String name) {
        if (name == null || name.isEmpty()) {
            throw new IllegalArgumentException("a lock needs a name");
        }
        Map<String, Object> lock = new HashMap<>();
        lock.put("name", name);
        locks.add(lock);
        return this;
    }

    /** Shares the lock that was named last with others who do. */
    public LockRequest shared() {
        return mode(Map.of("mode", "shared"));
    }

    /**
     * Takes so many of the {@code limit} permits of the lock that was named last. Everybody must name the same limit.
     * Fencing tokens of permits cannot be compared.
     */
    public LockRequest permits(int permits, int limit) {
        return mode(Map.of("mode", "permits", "permits", permits, "limit", limit));
    }

    private LockRequest mode(Map<String, Object> mode) {
        Map<String, Object> lock = locks.get(locks.size() - 1);
        if (lock.size() > 1) {
            throw new IllegalArgumentException("a lock is either shared or has permits, and that is said once");
        }
        lock.putAll(mode);
        return this;
    }

    /** Rounds up. Programs may also pass {@code ChronoUnit.FOREVER.getDuration()}, which has more than a {@code long}. */
    private static long milliseconds(Duration time) {
        if (time.isNegative()) {
            throw new IllegalArgumentException("a time cannot be negative: " + time);
        }
        return time.getSeconds() < FOREVER / 1_000 ? time.plusNanos(999_999).toMillis() : FOREVER;
    }

    /** How long to wait: zero tries once. By default, this waits for as long as it takes. */
    public LockRequest timeout(Duration time) {
        timeout = milliseconds(time);
        return this;
    }

    /** How long others must wait for the lock if this process dies; 15 s by default. */
    public LockRequest ttl(Duration time) {
        ttl = milliseconds(time);
        return this;
    }

    /** How long you need to stop after a loss; 1 s by default. The lock counts as lost so much earlier. */
    public LockRequest stopTime(Duration time) {
        stopTime = milliseconds(time);
        return this;
    }

    /** Nobody else gets the lock for so long, even if it is released or lost earlier. Only for exclusive locks. */
    public LockRequest minimumHold(Duration time) {
        options.put("minimum_hold_ms", milliseconds(time));
        return this;
    }

    /**
     * The longest time that you may hold the lock, for work that could hang. After it, the lock counts as lost, and becomes free
     * when the {@link #stopTime} has passed as well. By default, there is no limit.
     */
    public LockRequest maximumHold(Duration time) {
        if (time.isZero()) {
            throw new IllegalArgumentException("the maximum hold must be longer than zero");
        }
        maximumHold = milliseconds(time);
        return this;
    }

    /** A text that everybody can read while the lock is held, such as the holder's address. */
    public LockRequest value(String text) {
        options.put("value", text);
        return this;
    }

    /** Is called, in a thread of its own, if the lock is lost. */
    public LockRequest onLost(Consumer<LockLostException> listener) {
        lost = listener;
        return this;
    }

    /**
     * For {@link #lead}: is called with the leader whenever another process has become the leader, and with null when nobody
     * leads.
     */
    public LockRequest onLeader(Consumer<Holder> listener) {
        leaderListener = listener;
        return this;
    }

    /** Goes on waiting if no node answers, instead of throwing {@link UnavailableException}. */
    public LockRequest throughOutages() {
        throughOutages = true;
        return this;
    }

    /**
     * The W3C trace context to which taking and releasing the lock belong. By default, it is the current one of OpenTelemetry's
     * API, if the program has that.
     */
    public LockRequest traceparent(String parent) {
        if (!parent.matches("[0-9a-f]{2}-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2}")) {
            throw new IllegalArgumentException("this is no traceparent: " + parent);
        }
        traceparent = parent;
        return this;
    }

    String currentTrace() {
        return traceparent != null ? traceparent : client.traces.current();
    }

    /**
     * Waits for the locks. An interrupt ends the wait and leaves nothing behind.
     *
     * @throws LockHeldException if they do not become free in time
     * @throws UnavailableException if no node answers
     * @throws RefusedException if the cluster rejects the request
     * @throws InterruptedException if the thread is interrupted
     */
    public HeldLock acquire() throws InterruptedException {
        return acquire(null);
    }

    /** In an election, {@code own} gets the ids of the program's leases. Otherwise, it is null. */
    private HeldLock acquire(Set<String> own) throws InterruptedException {
        // The lease must outlast the margin, and a renewal that is due after a third of it.
        long smallest = (long) Math.ceil((750 + stopTime) / (1 - 0.01 - 1.0 / 3));
        if (ttl < smallest) {
            throw new IllegalArgumentException("a ttl of " + ttl + " ms is too short to stop in " + stopTime
                    + " ms: take " + smallest + " ms or more");
        }
        long until = now() + timeout;
        long wait = 0;
        while (true) {
            Lease lease = client.newLease(this);
            if (own != null) {
                own.add(lease.id());
            }
            try {
                return take(lease, wait, until);
            } catch (PalisadeException error) {
                if (!error.maybeApplied()) {
                    lease.decided();
                }
                client.cluster.releaseLater(lease::giveUp);
                if (!mayQueueAgain(error, wait, until, throughOutages || own != null)) {
                    throw error instanceof RefusedException refused ? explained(refused) : error;
                }
            } catch (InterruptedException | RuntimeException error) {
                lease.giveUp();
                throw error;
            }
            if (wait > 0) {
                Thread.sleep(ThreadLocalRandom.current().nextLong(1_000));
            } else {
                checkOwn();
            }
            wait = Math.min(Math.max(until - now(), 1), LONGEST_WAIT);
        }
    }

    /** A thread that already holds the lock would wait for itself. */
    private void checkOwn() {
        Lease own = client.cluster.ownLease(locks);
        if (own != null && own.isOfThread) {
            String detail = names() + ": this thread already holds the lock";
            throw new LockHeldException(Map.of("code", "already_held"), detail);
        }
        if (own != null) {
            LOG.log(System.Logger.Level.WARNING, names() + ": this thread already holds the lock, and now waits until another"
                    + " thread closes it");
        }
    }

    /** Requests the locks, with one HTTP request after the other while it waits, all with the same ids. */
    private HeldLock take(Lease lease, long wait, long until) throws InterruptedException {
        Map<String, Object> fields = Map.of("lease", lease.secret, "ttl_ms", ttl, "owner", client.owner);
        if (wait > 0) {
            Call create = client.call("/v1/leases", fields);
            confirm(lease, create, lease.create(create));
        }
        String id = Lease.newId();
        Map<String, Object> body = new HashMap<>(options);
        body.putAll(fields);
        body.putAll(Map.of("locks", locks, "request_id", id, "wait_ms", wait));
        Map<String, Object> reply;
        Call acquire;
        do {
            acquire = client.call("/v1/acquire", body);
            if (wait > 0) {
                // A node that hangs after it has granted the lock must not hide that for long.
                acquire.until(until + client.cluster.timeout).waiting(Math.min(wait, Math.min(ttl / 2, LONGEST_POLL)));
            }
            reply = lease.acquire(acquire, id);
        } while (!Boolean.TRUE.equals(reply.get("granted")));
        if (wait == 0) {
            confirm(lease, acquire, reply);
        }
        Map<String, Long> tokens = new LinkedHashMap<>();
        locks.forEach(lock -> tokens.put((String) lock.get("name"), null));
        Json.objects(reply.get("locks")).forEach(lock -> tokens.put(Json.text(lock, "lock"), Json.number(lock, "token")));
        return lease.hold(Collections.unmodifiableMap(tokens));
    }

    /** The lease is younger than the first attempt, whichever created it. */
    private static void confirm(Lease lease, Call call, Map<String, Object> reply) {
        lease.confirm(call.began(), Json.number(reply, "ttl_ms"), Json.number(reply, "renew_after_ms"));
    }

    private String names() {
        return locks.stream().map(lock -> (String) lock.get("name")).collect(Collectors.joining(", "));
    }

    private boolean mayQueueAgain(PalisadeException error, long wait, long until, boolean throughOutages) {
        if (error instanceof RefusedException refused) {
            long left = until - now();
            // If an administrator ended the lease, it must not queue again.
            boolean isEnded = "lease_revoked_by_id".equals(refused.problem.get("lease_end"));
            return IS_TAKEN.contains(refused.code()) && wait == 0 && left > 0
                    || WAIT_IS_OVER.contains(refused.code()) && !isEnded && left >= 1_000;
        }
        // If the certificate has never been accepted, that is no outage.
        boolean isUntrusted = ((UnavailableException) error).isUntrusted && !client.cluster.hasAnswered;
        boolean isOutage = throughOutages && !isUntrusted && now() < until;
        if (isOutage) {
            LOG.log(System.Logger.Level.WARNING, "still trying: " + error.getMessage());
        }
        return isOutage;
    }

    /** The error in the words of this client, not of the HTTP API. */
    private RefusedException explained(RefusedException error) {
        Map<String, Object> problem = error.problem;
        String detail = String.valueOf(problem.get("detail"));
        String reason = detail.split(";", 2)[0];
        if (WAIT_IS_OVER.contains(error.code())) {
            int why = problem.containsKey("reason") || problem.containsKey("lease_end") ? reason.indexOf(": ") : -1;
            reason = names() + " did not become free in time" + (why < 0 ? "" : reason.substring(why));
        } else if (!IS_TAKEN.contains(error.code())) {
            return error;
        }
        return new LockHeldException(problem, reason + "; try again later, or wait longer with timeout(...)");
    }

    /**
     * Does the work while it has the lock, and returns its result.
     *
     * @throws LockLostException after the work, if the lock was lost: somebody else may have had it since
     * @throws Exception that of the work, or what {@link #acquire} throws
     */
    public <T> T call(Callable<T> work) throws Exception {
        try (HeldLock lock = acquire()) {
            lock.lease.isOfThread = true;
            return work.call();
        }
    }

    /** What a leader does. */
    @FunctionalInterface
    public interface Leader<T, E extends Exception> {
        /** Leads until it returns, or the leadership is lost. Should call {@link HeldLock#check} often. */
        T lead(HeldLock leadership) throws E;
    }

    /**
     * Calls {@code leader} when this process holds the lock, again after each loss and through outages, until it returns. An
     * interrupt or {@link PalisadeClient#close} ends the wait.
     */
    public <T, E extends Exception> T lead(Leader<T, E> leader) throws E, InterruptedException {
        Set<String> own = ConcurrentHashMap.newKeySet();
        Thread follower = Cluster.daemon("palisade-leader").newThread(() -> follow(own));
        try {
            if (leaderListener != null) {
                follower.start();
            }
            while (true) {
                HeldLock leadership = acquire(own);
                leadership.lease.isOfThread = true;
                try (leadership) {
                    return leader.lead(leadership);
                } catch (LockLostException error) {
                    if (!leadership.lease.wasLost()) {
                        throw error; // It was another lock.
                    }
                }
            }
        } finally {
            follower.interrupt();
        }
    }

    /** Tells the listener every change of the leader, until the thread is interrupted. {@code own} leases are no news. */
    private void follow(Set<String> own) {
        String name = (String) locks.get(0).get("name");
        long known = 0;
        try {
            while (!client.cluster.isClosed) {
                try {
                    Map<String, Object> view = client.view(name);
                    Map<String, Object> leader = Json.objects(view.get("holders")).stream().findFirst().orElse(Map.of());
                    long token = Json.number(leader, "token");
                    if (token != known && !own.contains(String.valueOf(leader.get("lease_id")))) {
                        leaderListener.accept(token == 0 ? null : Holder.of(leader));
                    }
                    known = token;
                    // From where it was read, so that no change is missed.
                    awaitChange(name, Json.text(view, "position"));
                } catch (PalisadeException error) {
                    LOG.log(System.Logger.Level.WARNING, "cannot see who leads " + name + ": " + error.getMessage());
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
