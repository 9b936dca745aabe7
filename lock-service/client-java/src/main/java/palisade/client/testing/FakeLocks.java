package palisade.client.testing;

import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.TimeUnit;
import palisade.client.Internals;

/** The locks of a {@link FakeCluster}, and its answers to requests. It relies on one acquire for each lease. */
final class FakeLocks {
    /** The secret of the lease of {@link FakeCluster#hold}. */
    private static final String SOMEBODY_ELSE = "0".repeat(32);
    private static final int MAX_LOCKS = 1024;
    /** How often a waiter looks at its locks, in milliseconds. */
    private static final long CHECK_INTERVAL = 50;

    /** A request for locks. */
    private static final class Claim {
        final String lease;
        /** After the grant of a request for one of several locks, only that lock is left. */
        List<String> names;
        final Map<String, Object> request;
        final long since = now();
        /** The fencing token of each lock, after the grant. */
        final Map<String, Long> tokens = new LinkedHashMap<>();
        final Map<String, Object> valueByName = new HashMap<>();
        long minimumHoldUntil;
        /** The fields of the grant about the attempt of its run. */
        Map<String, Object> attempt = Map.of();
        /** The code of the refusal, if the claim must not try its run. */
        String refusal;

        Claim(String lease, List<String> names, Map<String, Object> request) {
            this.lease = lease;
            this.names = names;
            this.request = request;
        }
    }

    private final Map<String, Long> ttlByLease = new HashMap<>();
    private final Set<String> endedLeases = new HashSet<>();
    private final Map<String, Claim> claimByLease = new HashMap<>();
    private final Map<String, Claim> holderByName = new HashMap<>();
    /** The newest grant of each lock, even if it has ended. */
    private final Map<String, Claim> newestByName = new HashMap<>();
    private final Map<Object, FakeHistory> historyByName = new HashMap<>();
    private final List<Claim> queue = new ArrayList<>();
    private long lastToken;
    private long position;

    synchronized boolean isHeld(String name) {
        return holderByName.containsKey(name);
    }

    private FakeHistory history(Object name) {
        return historyByName.computeIfAbsent(name, unused -> new FakeHistory());
    }

    /** How many milliseconds of the lock's minimum hold are left. */
    private long minimumHoldLeft(String name) {
        return newestByName.containsKey(name) ? Math.max(newestByName.get(name).minimumHoldUntil - now(), 0) : 0;
    }

    private boolean isBlocked(String name) {
        return isHeld(name) || minimumHoldLeft(name) > 0;
    }

    synchronized void hold(String name) {
        if (isBlocked(name)) {
            throw new IllegalStateException(name + (isHeld(name) ? " is held already" : " is within its minimum hold"));
        }
        grant(new Claim(SOMEBODY_ELSE, List.of(name), Map.of("owner", "somebody else", "ttl_ms", 15_000L)));
    }

    synchronized void free(String name) {
        if (!isHeld(name) || !holderByName.get(name).lease.equals(SOMEBODY_ELSE)) {
            throw new IllegalStateException(name + " was not taken with hold(...)");
        }
        holderByName.remove(name);
        grantToWaiters();
    }

    /** Ends the lease that holds the lock, and returns its secret. */
    synchronized String takeAway(String name) {
        if (!isHeld(name) || holderByName.get(name).lease.equals(SOMEBODY_ELSE)) {
            throw new IllegalStateException("the application does not hold " + name);
        }
        String lease = holderByName.get(name).lease;
        end(lease, "lease_forced");
        return lease;
    }

    /**
     * Answers a request whose body or query has these fields. An acquire waits for up to {@code limit} milliseconds.
     */
    synchronized Map<String, Object> answer(String path, Map<String, Object> request, long limit)
            throws InterruptedException {
        String lease = (String) request.get("lease");
        return switch (path) {
            case "/healthz" -> Map.of();
            case "/v1/acquire", "/v1/start" -> acquire(lease, request, now() + limit);
            case "/v1/finish" -> finish(lease, request);
            case "/v1/history" -> reply(history(request.get("lock")).view(request.get("lock"), request.get("run")));
            case "/v1/leases" -> {
                ttlByLease.put(lease, (Long) request.get("ttl_ms"));
                yield leaseReply(lease, Map.of());
            }
            case "/v1/renew" -> request.get("leases") instanceof List<?> leases
                    ? reply(Map.of("leases", leases.stream().map(one -> resultInBatch((String) one)).toList())) : renew(lease);
            case "/v1/update" -> update(lease, (Long) request.get("token"), request.get("value"));
            case "/v1/cancel" -> {
                if (claimByLease.containsKey(lease)) {
                    claimByLease.get(lease).minimumHoldUntil = now();
                }
                yield end(lease, "cancel");
            }
            case "/v1/leases/revoke" -> end(lease, "lease_revoked");
            case "/v1/locks" -> view((String) request.get("name"));
            case "/v1/fence" -> fence((String) request.get("lock"), Long.parseLong((String) request.get("token")));
            default -> notImitated(path.equals("/v1/events") ? "watches" : path);
        };
    }

    private Map<String, Object> acquire(String lease, Map<String, Object> request, long until)
            throws InterruptedException {
        List<Map<?, ?>> locks = request.get("one_of") instanceof List<?> oneOf
                ? oneOf.stream().<Map<?, ?>>map(name -> Map.of("name", name)).toList()
                : request.containsKey("lock") ? List.of(Map.of("name", request.get("lock")))
                : ((List<?>) request.get("locks")).stream().<Map<?, ?>>map(Map.class::cast).toList();
        if (locks.stream().anyMatch(lock -> lock.containsKey("mode"))) {
            return notImitated("shared locks and permits");
        }
        List<String> names = locks.stream().map(lock -> (String) lock.get("name")).toList();
        if (names.contains("") || new HashSet<>(names).size() < names.size()) {
            return problem("invalid_request", "the name of a lock is empty, or given twice");
        }
        if (names.size() > MAX_LOCKS) {
            return problem("invalid_request", "expected 1 to " + MAX_LOCKS + " locks");
        }
        if (request.get("once") instanceof String run
                && (!run.matches("\\P{Cc}+") || run.getBytes(StandardCharsets.UTF_8).length > 128)) {
            return problem("invalid_request", "the name of a run has 1 to 128 bytes, and no control characters");
        }
        if (!claimByLease.containsKey(lease) && !endedLeases.contains(lease)) {
            Claim claim = new Claim(lease, names, request);
            ttlByLease.put(lease, (Long) request.get("ttl_ms"));
            claimByLease.put(lease, claim);
            queue.add(claim);
            grantToWaiters();
        }
        Claim claim = claimByLease.get(lease);
        long wait = (Long) request.get("wait_ms");
        while (queue.contains(claim)) {
            if (now() >= claim.since + wait) {
                String name = claim.names.stream().filter(this::isBlocked).findFirst().orElse(claim.names.get(0));
                String reason = isHeld(name) ? " is held by " + holderByName.get(name).request.get("owner")
                        : isBlocked(name) ? " is within its minimum hold" : " has waiters";
                queue.remove(claim);
                claimByLease.remove(lease);
                grantToWaiters();
                return problem(wait == 0 ? "lock_held" : "wait_timeout", name + reason);
            }
            if (now() >= until) {
                return Map.of("granted", false);
            }
            // Nobody announces the end of a minimum hold.
            TimeUnit.MILLISECONDS.timedWait(this, Math.min(Math.min(claim.since + wait, until) - now(), CHECK_INTERVAL));
            if (claim.names.stream().anyMatch(name -> !isBlocked(name))) {
                grantToWaiters();
            }
        }
        if (claim != null && claim.refusal != null) {
            return problem(claim.refusal, "the run " + request.get("once") + " of " + names.get(0) + " is over");
        }
        if (claim == null || holdsOf(lease).size() < claim.names.size()) {
            return problem("grant_ended", "the request has ended");
        }
        Map<String, Object> grant = new HashMap<>(claim.attempt);
        grant.putAll(Map.of("granted", true, "request_id", request.get("request_id"), "locks", holdsOf(lease)));
        return leaseReply(lease, grant);
    }

    private Map<String, Object> finish(String lease, Map<String, Object> request) {
        if (!history(request.get("lock")).recordResult(request)) {
            return problem("token_stale", "the hold has ended without a result");
        }
        end(lease, "release");
        return reply(Map.of("token", request.get("token"), "result", request.get("result")));
    }

    /** Grants locks in the order of the queue. A waiter reserves all its locks, or is refused if its run is over. */
    private void grantToWaiters() {
        Set<String> reserved = new HashSet<>();
        for (Claim claim : List.copyOf(queue)) {
            claim.refusal = history(claim.names.get(0)).refusalOf(claim.request);
            if (claim.refusal != null) {
                queue.remove(claim);
                notifyAll();
                continue;
            }
            List<String> free = claim.names.stream().filter(name -> !isBlocked(name) && !reserved.contains(name)).toList();
            int needed = claim.request.containsKey("one_of") ? 1 : claim.names.size();
            if (free.size() >= needed) {
                claim.names = free.subList(0, needed);
                queue.remove(claim);
                grant(claim);
                notifyAll();
            }
            reserved.addAll(claim.names);
        }
    }

    private void grant(Claim claim) {
        for (String name : claim.names) {
            holderByName.put(name, claim);
            claim.tokens.put(name, ++lastToken);
            claim.valueByName.put(name, claim.request.get("value"));
            newestByName.put(name, claim);
        }
        // Only /v1/start has this field.
        if (claim.request.get("lock") instanceof String name) {
            claim.attempt = history(name).begin(claim.request, lastToken);
        }
        claim.minimumHoldUntil = now() + (Long) claim.request.getOrDefault("minimum_hold_ms", 0L);
    }

    private Map<String, Object> renew(String lease) {
        return leaseReply(lease, Map.of("holds", holdsOf(lease)));
    }

    private Map<String, Object> resultInBatch(String lease) {
        Map<String, Object> result = renew(lease);
        return Map.of("lease_id", Internals.leaseId(lease), result.containsKey("code") ? "problem" : "renewal", result);
    }

    private Map<String, Object> update(String lease, Long token, Object value) {
        for (Map<String, Object> hold : holdsOf(lease)) {
            if (hold.get("token").equals(token)) {
                claimByLease.get(lease).valueByName.put((String) hold.get("lock"), value);
                return reply(Map.of("lock", hold.get("lock")));
            }
        }
        return problem("token_stale", "the lease holds no lock with this fencing token");
    }

    private List<Map<String, Object>> holdsOf(String lease) {
        Claim claim = claimByLease.get(lease);
        return claim == null ? List.of() : claim.names.stream()
                .filter(name -> holderByName.get(name) == claim)
                .map(name -> Map.<String, Object>of("lock", name, "token", claim.tokens.get(name)))
                .toList();
    }

    private Map<String, Object> end(String lease, String how) {
        Claim claim = claimByLease.remove(lease);
        endedLeases.add(lease);
        queue.remove(claim);
        if (claim != null) {
            for (String name : claim.names) {
                if (holderByName.remove(name, claim)) {
                    history(name).end(how);
                }
            }
        }
        grantToWaiters();
        notifyAll();
        return reply(Map.of("lease_id", Internals.leaseId(lease), "was_live", ttlByLease.remove(lease) != null,
                "result", "cancelled"));
    }

    private Map<String, Object> view(String name) {
        Claim holder = holderByName.get(name);
        if (holder == null) {
            return reply(Map.of("lock", name, "holders", List.of()));
        }
        Map<String, Object> fields = new HashMap<>(Map.of("lease_id", Internals.leaseId(holder.lease),
                "mode", "exclusive", "token", holder.tokens.get(name), "owner", holder.request.get("owner"),
                "remaining_ms", holder.request.get("ttl_ms")));
        fields.put("value", holder.valueByName.get(name));
        return reply(Map.of("lock", name, "holders", List.of(fields)));
    }

    private Map<String, Object> fence(String name, long token) {
        boolean isCurrent = isHeld(name) && holderByName.get(name).tokens.get(name) == token;
        String verdict = isCurrent ? "current" : token > lastToken ? "unknown" : "superseded";
        return reply(Map.of("lock", name, "token", token, "verdict", verdict));
    }

    private Map<String, Object> leaseReply(String lease, Map<String, Object> fields) {
        Long ttl = ttlByLease.get(lease);
        if (ttl == null) {
            return problem("lease_ended", "the lease is no longer live");
        }
        Map<String, Object> reply = reply(fields);
        reply.putAll(Map.of("lease", lease, "lease_id", Internals.leaseId(lease), "ttl_ms", ttl, "remaining_ms", ttl,
                "renew_after_ms", ttl / 3));
        return reply;
    }

    private Map<String, Object> reply(Map<String, Object> fields) {
        Map<String, Object> reply = new HashMap<>(fields);
        reply.put("position", ++position + ".0");
        return reply;
    }

    private static Map<String, Object> notImitated(String what) {
        return problem("invalid_request", "FakeCluster does not simulate " + what + ": use a real node, with TestNode");
    }

    private static Map<String, Object> problem(String code, String detail) {
        return Map.of("code", code, "detail", detail, "retryable", false, "outcome", "not_applied");
    }

    private static long now() {
        return System.nanoTime() / 1_000_000;
    }
}
