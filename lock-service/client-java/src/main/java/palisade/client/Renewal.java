package palisade.client;

import static palisade.client.BootClock.now;

import java.util.ArrayList;
import java.util.Comparator;
import java.util.List;
import java.util.Map;
import java.util.stream.IntStream;

/** One request that renews leases. All times are in milliseconds. */
final class Renewal {
    /** A node refuses more leases in one request, and leases that together hold more bytes of names. */
    private static final int MAX_LEASES = 1_024;
    private static final long MAX_BYTES = 1 << 20;
    private static final long PAUSE_AFTER_FAILURE = 500;

    /**
     * A lease, as it was when it joined the request.
     *
     * @param until when to give up
     * @param after a position that the answer must be later than, or null. Nothing else tells one renewal of a lease
     *     from the next.
     * @param bytes how much room its locks can take in the answer
     */
    record Entry(Lease lease, long ttl, long until, String after, long bytes) {
        /** Only similar TTLs share a request, because the shortest limits its attempts. */
        long ttlClass() {
            return Long.highestOneBit(ttl);
        }
    }

    private final Cluster cluster;
    private final List<Entry> entries;
    private final long urgent;
    private final long until;
    /** How many requests the leases that are due together fill, by their number or by their locks. */
    private final long fullRequests;

    Renewal(Cluster cluster, List<Entry> entries) {
        this(cluster, entries, 0);
    }

    private Renewal(Cluster cluster, List<Entry> entries, long fullRequests) {
        this.fullRequests = fullRequests;
        this.cluster = cluster;
        this.entries = entries;
        this.urgent = entries.stream().mapToLong(Entry::until).min().orElseThrow();
        // A lease that has little time left must not cut off the renewal of the others.
        this.until = entries.stream().mapToLong(Entry::until).max().orElseThrow();
    }

    /** Divides the leases among as few requests as the nodes allow, the most urgent first. */
    static List<Renewal> of(Cluster cluster, List<Entry> entries) {
        List<List<Entry>> batches = new ArrayList<>();
        List<Entry> batch = List.of();
        long bytes = 0;
        var order = Comparator.comparingLong(Entry::ttlClass).thenComparingLong(Entry::until);
        for (Entry entry : entries.stream().sorted(order).toList()) {
            if (batch.isEmpty() || batch.size() == MAX_LEASES || bytes + entry.bytes > MAX_BYTES
                    || entry.ttlClass() != batch.get(0).ttlClass()) {
                batch = new ArrayList<>();
                batches.add(batch);
                bytes = 0;
            }
            batch.add(entry);
            bytes += entry.bytes;
        }
        long full = Math.max(entries.size() / MAX_LEASES, entries.stream().mapToLong(Entry::bytes).sum() / MAX_BYTES);
        return batches.stream().map(some -> new Renewal(cluster, some, full)).toList();
    }

    /**
     * Full requests that run together share the CPU, so each takes longer. A client that gave up on them would only
     * repeat its work. But half of the time stays for another node.
     */
    long attemptTimeout() {
        long shortestTtl = entries.stream().mapToLong(Entry::ttl).min().orElseThrow();
        long alone = Math.min(Call.ATTEMPT_TIMEOUT, shortestTtl / 6);
        long longest = Math.min(shortestTtl / 3, (urgent - now()) / 2);
        return Math.max(alone, Math.min(alone * fullRequests, longest));
    }

    /** Sends the request, with retries, and tells each lease its result. */
    void send() throws InterruptedException {
        List<String> secrets = entries.stream().map(entry -> entry.lease.secret).toList();
        Map<String, Object> body = secrets.size() == 1 ? Map.of("lease", secrets.get(0)) : Map.of("leases", secrets);
        Call call = new Call(cluster, "/v1/renew", body).renewal(attemptTimeout()).until(until).urgent(urgent)
                .expecting(this::isAnsweredBy)
                .onlyWhile(() -> entries.stream().anyMatch(entry -> entry.lease.needsRenewal(entry)))
                .onFailure(this::noteFailure);
        entries.forEach(entry -> entry.lease.noteAttempt(entry));
        try {
            Map<String, Object> answer = call.answer();
            List<Map<String, Object>> results = resultsOf(answer);
            String position = Json.text(answer, "position");
            for (int at = 0; at < entries.size(); at++) {
                Entry entry = entries.get(at);
                Map<String, Object> result = results.get(at);
                if (result.get("renewal") == null) {
                    RefusedException error = Call.refused(Json.object(result.get("problem")), false);
                    boolean isRejected = FailedAttempt.rejectsCredential(error.code());
                    entry.lease.noteFailure(entry, new FailedAttempt(null, error.getMessage(), isRejected));
                    fail(entry, error);
                } else if (Question.isLater(position, entry.after)) {
                    entry.lease.endRenewal(entry, call.sent(), Json.object(result.get("renewal")), position);
                } else {
                    String reason = "the response is older than the last one";
                    entry.lease.noteFailure(entry, new FailedAttempt(null, reason, false));
                    entry.lease.failRenewal(entry, reason, false, retryAt());
                }
            }
        } catch (PalisadeException error) {
            if (entries.size() == 1) {
                fail(entries.get(0), error);
            } else {
                fail(error.getMessage()); // The error of a batch is about no single lease.
            }
        } catch (InterruptedException | RuntimeException | Error error) {
            noteFailure(new FailedAttempt(null, error.toString(), false));
            fail(error.toString());
            throw error;
        }
    }

    private void noteFailure(FailedAttempt attempt) {
        entries.forEach(entry -> entry.lease.noteFailure(entry, attempt));
    }

    /** Lets all leases join another request. */
    void fail(String reason) {
        entries.forEach(entry -> entry.lease.failRenewal(entry, reason, false, retryAt()));
    }

    private void fail(Entry entry, PalisadeException error) {
        entry.lease.failRenewal(entry, error.getMessage(), Lease.isLeaseGone(error), retryAt());
    }

    /** If the request has used up its time, the leases that still wait for their locks are due again at once. */
    private long retryAt() {
        return Math.min(now() + PAUSE_AFTER_FAILURE, until);
    }

    /** Returns a result for each lease, with its {@code lease_id}, and a {@code renewal} or a {@code problem}. */
    private List<Map<String, Object>> resultsOf(Map<String, Object> answer) {
        return entries.size() == 1 ? List.of(Map.of("lease_id", String.valueOf(answer.get("lease_id")), "renewal", answer))
                : Json.objects(answer.get("leases"));
    }

    /** An answer that is too old for only some leases is not foreign: they can be from before a restore. */
    private boolean isAnsweredBy(Map<String, Object> answer) {
        List<Map<String, Object>> results = resultsOf(answer);
        return results.size() == entries.size()
                && IntStream.range(0, results.size()).allMatch(at -> isResultOf(entries.get(at), results.get(at)))
                && IntStream.range(0, results.size()).anyMatch(at -> results.get(at).get("renewal") == null
                        || Question.isLater(Json.text(answer, "position"), entries.get(at).after));
    }

    private static boolean isResultOf(Entry entry, Map<String, Object> result) {
        if (!entry.lease.id.equals(result.get("lease_id"))) {
            return false;
        }
        if (result.get("renewal") == null) {
            Map<String, Object> problem = Json.object(result.get("problem"));
            return Json.text(problem, "code") != null && !Question.differs(problem.get("lease_id"), entry.lease.id);
        }
        return Json.object(result.get("renewal")).containsKey("holds");
    }
}
