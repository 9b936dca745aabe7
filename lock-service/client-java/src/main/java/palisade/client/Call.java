package palisade.client;

import static palisade.client.BootClock.now;

import java.io.EOFException;
import java.io.IOException;
import java.net.SocketTimeoutException;
import java.nio.channels.UnresolvedAddressException;
import java.security.cert.CertPathBuilderException;
import java.security.cert.CertificateException;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.Locale;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.Semaphore;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.BooleanSupplier;
import java.util.function.Consumer;
import java.util.function.Predicate;
import java.util.stream.Collectors;
import javax.net.ssl.SSLException;

/**
 * A call is a request that is retried on the cluster's nodes until one answers or the time is up. An attempt goes to
 * one node, and a round asks each node once.
 *
 * <p>A retry carries the same ids, so it never has a second effect. All times are in milliseconds.
 */
class Call {
    /**
     * How long one node may take before the client asks the next node. The time doubles with each round, so that a busy
     * machine makes calls slow but does not make them fail.
     */
    static final long ATTEMPT_TIMEOUT = 1_000;
    private static final long MAX_ATTEMPT_TIMEOUT = 8_000;
    /**
     * If this many attempts of a call had at least {@link #ATTEMPT_TIMEOUT} and still ended with
     * {@code deadline_exceeded}, the cluster is slow, rather than one node dead. The call then asks the last of these
     * nodes again, because the next one may be silent. Each further attempt gets at least
     * {@link #SLOW_ATTEMPT_TIMEOUT}.
     */
    private static final int SLOW_ANSWERS = 2;
    private static final long SLOW_ATTEMPT_TIMEOUT = 3_000;
    /**
     * The first request of a wait is as short as one that does not wait, because the lock may be free and the node hung.
     * But if the lock is held, the node uses all its time. So it gets this much less, which is left for the network.
     */
    private static final long RESPONSE_TIME = ATTEMPT_TIMEOUT / 3;
    /** A request that does not wait must not be repeated for longer, because the cluster forgets ended leases. */
    private static final long MAX_REPEAT_TIME = 15_000;
    /**
     * A retry needs at least this much time. With less, its timeout would only hide why the earlier attempts failed.
     */
    private static final long MIN_RETRY_TIME = 50;
    /** The longest time for which the cluster lets a request wait. After this time, the client joins the queue again. */
    private static final long MAX_WAIT = 24 * 3_600_000;
    private static final long FIRST_PAUSE = 50;
    static final long MAX_PAUSE = 1_000;
    /** The longest pause that a node may ask for. */
    private static final long MAX_RETRY_AFTER = 5_000;
    /** With these codes, all nodes reject the request for a while. They do not mean that a node has failed. */
    private static final Set<String> CLUSTER_WIDE_CODES = Set.of("quota_exceeded", "limit_reached", "disk_full");
    /** These codes can mean that only the queue is full. */
    static final Set<String> LIMIT_CODES = Set.of("quota_exceeded", "limit_reached");
    /**
     * With these codes, the cluster has decided on this exact request and its ids. So the outcome of earlier attempts
     * is known too.
     */
    static final Set<String> DECISION_CODES = Set.of("lease_not_found", "lock_held", "already_held", "already_waiting",
            "mode_mismatch", "token_stale", "grant_ended", "lease_ended", "wait_timeout", "position_gone", "run_done",
            "run_failed");

    private static final String PEER_PORT_HINT = "this is a peer port";
    private static final String PROXY_PASSWORD_HINT = "the proxy requires a valid user and password (HTTP 407)";

    private final Cluster cluster;
    private final String path;
    private final Map<String, Object> fields;
    /** The JSON of {@code fields}, from the first attempt on. */
    private String body;
    private final Question question;
    private long until;
    private long urgent;
    private long neverAfter = Long.MAX_VALUE / 2;
    private long firstAttempt = ATTEMPT_TIMEOUT;
    private long attempt;
    private long wait;
    /** For the first request of a wait: when the wait ends. Otherwise 0. */
    private long waitUntil;
    /** How far signs of life may put off {@code until}, or 0 if they do not. */
    private long patientUntil;
    private boolean isRenewal;
    private boolean isRelease;
    private BooleanSupplier isNeeded = () -> true;
    private Consumer<FailedAttempt> onFailure = _ -> {};
    private String traceparent;

    private final Map<String, String> failures = new LinkedHashMap<>();
    /** The limit of concurrent requests that the current attempt counts against, or null. */
    private final AtomicReference<Semaphore> turn = new AtomicReference<>();
    private Map<String, Object> rejection;
    private boolean maybeApplied;
    /** Whether a node has answered with an error. Until then, only connections or proxies have failed. */
    private boolean hasNodeError;
    /** Whether the connection of the latest attempt was closed or reset. */
    private boolean wasCut;
    /** When the first attempt failed, or 0. */
    private long failingSince;
    /** How many attempts in a row failed because the client did not accept the node's certificate. */
    private int untrustedInRow;
    /** What the first request of a wait gets beyond {@link #RESPONSE_TIME}. Each timeout adds to it. */
    private long extraResponseTime;
    /** How many attempts count towards {@link #SLOW_ANSWERS}. */
    private int slowAnswers;
    /** When the first attempt was sent. {@code sent} is the same for the latest attempt. */
    private long began;
    private long sent;
    /** The access token of the last attempt, or null. */
    private String token;
    /** Whether to send the access token that was accepted last, without reading its file. */
    private boolean keepsToken;
    private final Credentials.Rejections rejections = new Credentials.Rejections();

    /** Prepares a POST request, or a GET request if the body is null. */
    Call(Cluster cluster, String path, Map<String, Object> body) {
        this.cluster = cluster;
        this.path = path;
        this.fields = body;
        this.question = new Question(path, body);
    }

    /**
     * Sets when to give up. By default, the call gives up when the client's timeout has passed since the first attempt.
     */
    Call until(long time) {
        until = time;
        return this;
    }

    /** Sets when the most urgent lease of a renewal runs out of time. The backoff ends before it. */
    Call urgent(long time) {
        urgent = time;
        return this;
    }

    /** Sets a second limit. Unlike {@link #until}, it is not put off if the call waits for its turn or a timer is late. */
    Call neverAfter(long time) {
        neverAfter = time;
        return this;
    }

    /**
     * Marks this call as part of a wait for a lock. It then gives up only if the whole cluster has shown no sign of
     * life for the client's timeout, or at {@code time}. Behind a load balancer, several attempts in a row can fail
     * although most nodes work.
     */
    Call patientUntil(long time) {
        patientUntil = time;
        return this;
    }

    /**
     * Marks this call as the first request of a wait that ends at {@code time}. The call puts {@code wait_ms} into its body
     * when its turn has come.
     */
    Call beginningWait(long time) {
        waitUntil = time;
        return this;
    }

    /** Marks this call as a further request of a wait, and sets how long it may wait at a node. */
    Call waiting(long time) {
        wait = time;
        return this;
    }

    /**
     * Marks this call as a renewal, whose attempts get this time in the first round. Renewals keep locks held. So they
     * need no retry budget, and do not wait for other requests.
     */
    Call renewal(long attemptTimeout) {
        firstAttempt = attemptTimeout;
        isRenewal = true;
        return this;
    }

    /** Marks this call as a release. Releases need no retry budget, because other programs wait for the lock. */
    Call release() {
        isRelease = true;
        return this;
    }

    /** Sets a condition that is checked before each attempt. The call gives up if it is false. */
    Call onlyWhile(BooleanSupplier condition) {
        isNeeded = condition;
        return this;
    }

    /** Sets a listener that learns of each attempt that has failed or was rejected. */
    Call onFailure(Consumer<FailedAttempt> listener) {
        onFailure = listener;
        return this;
    }

    Call trace(String parent) {
        traceparent = parent;
        return this;
    }

    /** Sets a further condition for a successful reply. A reply that does not meet it belongs to another request. */
    Call expecting(Predicate<Map<String, Object>> condition) {
        question.condition = condition;
        return this;
    }

    boolean isAnsweredBy(Map<String, Object> reply) {
        return question.isAnsweredBy(reply);
    }

    /** When the attempt that got the answer was sent. */
    long sent() {
        return sent;
    }

    /** When the call began, if the outcome of one of its attempts is unknown. Otherwise {@code Long.MAX_VALUE}. */
    long uncertainSince() {
        return maybeApplied ? began : Long.MAX_VALUE;
    }

    /**
     * Sends the request, with retries, and returns the answer. {@code granted: false} means that the request is still
     * waiting.
     */
    Map<String, Object> answer() throws InterruptedException {
        // A lease stays with the access token that works. While an issuer is down, nodes may not know its new key.
        keepsToken = isRenewal || isRelease || wait > 0 || path.equals("/v1/update");
        long longestPause = FIRST_PAUSE;
        Node slowNode = null;
        for (int rounds = 0; ; ) {
            // One address may hide a frozen node and working ones. So there, every second attempt stays short.
            boolean staysShort = cluster.nodes.size() == 1 && rounds % 2 == 1;
            long longest = staysShort ? firstAttempt : Math.max(firstAttempt, MAX_ATTEMPT_TIMEOUT);
            attempt = Math.min(firstAttempt << Math.min(rounds, 16), longest);
            Set<Node> asked = new HashSet<>();
            long round = now();
            long pause = 0;
            while (pause == 0 && (slowNode != null || asked.size() < cluster.nodes.size())) {
                if (wait == 0 && !isRenewal) {
                    takeTurn(isRelease || maybeApplied && body != null ? cluster.urgentRequests : cluster.requests);
                }
                try {
                    Node node = slowNode != null ? slowNode : cluster.chooseNode(asked);
                    slowNode = null;
                    asked.add(node);
                    long limit = beginDelivery();
                    Exchange.Reply reply = send(node, limit);
                    Map<String, Object> answer = reply == null ? Map.of() : reply.body();
                    if (reply != null && isAnswer(answer)) {
                        recordSuccess(node);
                        return answer;
                    }
                    if ("deadline_exceeded".equals(answer.get("code")) && limit >= ATTEMPT_TIMEOUT) {
                        slowNode = ++slowAnswers == SLOW_ANSWERS ? node : null;
                    }
                    pause = reply == null ? 0 : handleError(node, reply.status(), answer);
                } finally {
                    endTurn();
                }
            }
            if (untrustedInRow >= cluster.nodes.size() || isRelease && cluster.hasEndedRetries) {
                throw finalError();
            }
            // If a load balancer has forgotten the idle connections, each of them costs one attempt.
            if (wasCut && now() - round < ATTEMPT_TIMEOUT && cluster.takeQuickRetry()) {
                continue;
            }
            // A slow round needs no retry budget either, because it causes few retries per second.
            // Nor does a wait whose connection broke: it loses a lock that was just granted unless it returns soon.
            boolean mayBeQueued = wait > 0 || waitUntil != 0 && maybeApplied;
            boolean isExempt = isRenewal || isRelease || now() - round >= ATTEMPT_TIMEOUT || mayBeQueued && !hasNodeError;
            pause = isExempt ? pause : Math.max(pause, cluster.takeRetry());
            long left = Math.min(until, neverAfter) - now();
            if (pause >= left) {
                throw finalError();
            }
            long urgentLeft = urgent - now();
            left = urgent != 0 && urgentLeft > 0 ? urgentLeft : left;
            // Leave at least half of the remaining time for the next round.
            Thread.sleep(Math.max(pause, Math.min(ThreadLocalRandom.current().nextLong(longestPause), left / 2)));
            longestPause = Math.min(2 * longestPause, MAX_PAUSE);
            rounds++;
        }
    }

    /** The wait for a turn does not count against the timeout, unless the cluster has been failing all that time. */
    private void takeTurn(Semaphore turns) throws InterruptedException {
        long queued = now();
        if (!turns.tryAcquire(neverAfter - queued, TimeUnit.MILLISECONDS)) {
            throw finalError();
        }
        if (!isRelease && now() - Math.max(queued, cluster.failingSince.get()) > cluster.timeout) {
            turns.release();
            throw finalError();
        }
        long countsFrom = isRelease ? Math.min(now(), cluster.failingSince.get()) : now();
        until += until == 0 ? 0 : Math.max(countsFrom - queued, 0);
        turn.set(turns);
    }

    private void endTurn() {
        Semaphore turns = turn.getAndSet(null);
        if (turns != null) {
            turns.release();
        }
    }

    /** Records the start of a delivery, and returns how long the delivery may take. Throws if the call must give up. */
    private long beginDelivery() {
        sent = now();
        if (began == 0) {
            began = sent;
            until = until == 0 ? sent + cluster.timeout : until;
            if (waitUntil != 0) {
                fields.put("wait_ms", Math.clamp(waitUntil - sent, 1, MAX_WAIT));
            }
            body = fields == null ? null : Json.write(fields);
        }
        long left = Math.min(until, neverAfter) - sent;
        if (left <= 0 || left < MIN_RETRY_TIME && !failures.isEmpty() || !isNeeded.getAsBoolean()) {
            throw finalError();
        }
        if (cluster.isClosed && !isRelease) {
            throw new IllegalStateException("the client was closed");
        }
        if (slowAnswers >= SLOW_ANSWERS) {
            attempt = Math.max(attempt, SLOW_ATTEMPT_TIMEOUT);
        }
        return Math.min(left, attempt + (waitUntil != 0 ? extraResponseTime : wait));
    }

    /** Returns the node's timeout, so that its response arrives before the client would close the connection. */
    private long nodeTimeout(long limit) {
        long margin = waitUntil != 0 ? Math.min(RESPONSE_TIME + extraResponseTime, limit * 2 / 3) : Math.min(limit / 10, 1_000);
        return Math.max(limit - margin, 1);
    }

    /** Sends one delivery. Returns null if the node does not answer. */
    private Exchange.Reply send(Node node, long limit) throws InterruptedException {
        wasCut = false;
        String accepted = cluster.credentials.accepted;
        token = keepsToken && accepted != null ? accepted : cluster.credentials.token();
        Map<String, String> headers = new LinkedHashMap<>();
        headers.put("palisade-timeout-ms", Long.toString(nodeTimeout(limit)));
        if (body != null) {
            headers.put(Exchange.NONCE_HEADER, Long.toHexString(ThreadLocalRandom.current().nextLong()));
        }
        if (token != null) {
            headers.put("authorization", "Bearer " + token);
        }
        if (traceparent != null) {
            headers.put("traceparent", traceparent);
        }
        try {
            var request = new Transport.Request(path, headers, body, wait > 0, this::isAnsweredBy,
                    waitUntil != 0 ? this::endTurn : null);
            // A wait lasts half of the TTL, and slack extends it to at most three quarters.
            long extended = Math.min(limit + cluster.slack.get(), Math.min(wait * 3 / 2, until - sent));
            Exchange.Reply reply = cluster.transport.send(node, request, Math.max(limit, extended));
            cluster.leader.noteCall(node, reply.leader(), isRenewal || wait > 0);
            if (!reply.isExpected() && (isAnswer(reply.body()) || reply.body().containsKey("code"))) {
                throw new IOException("its reply belongs to another request");
            }
            return reply;
        } catch (IOException error) {
            boolean isUntrusted = causeOf(error) instanceof CertificateException;
            untrustedInRow = isUntrusted ? untrustedInRow + 1 : 0;
            wasCut = isCut(error);
            if (causeOf(error) instanceof SocketTimeoutException) {
                extraResponseTime = Math.min(extraResponseTime + 2 * RESPONSE_TIME, 2 * ATTEMPT_TIMEOUT);
            }
            maybeApplied |= !(error instanceof Exchange.NotConnected);
            recordFailure(node, reason(error), limit);
            onFailure.accept(new FailedAttempt(node.url, reason(error), isUntrusted || wantsCertificate(causeOf(error))));
            if (!isRenewal && wait == 0) {
                // If the timer fired late, this process was busy. That time does not count against the cluster.
                long late = Math.max(now() - sent - limit, 0);
                until = Math.max(until, Math.min(until + late, began + MAX_REPEAT_TIME));
            }
            return null;
        }
    }

    /**
     * Whether the reply is a success or means "still waiting". The body decides, because "still waiting" and fence
     * checks can come with several HTTP statuses.
     */
    private static boolean isAnswer(Map<String, Object> answer) {
        // Every successful reply has a position, and only errors have a code.
        return !answer.containsKey("code") && answer.containsKey("position") || Boolean.FALSE.equals(answer.get("granted"));
    }

    /** Throws if the error is final. Otherwise, returns how long to pause before asking any node again, or 0. */
    private long handleError(Node node, int status, Map<String, Object> answer) {
        untrustedInRow = 0;
        String code = Json.text(answer, "code");
        String reason = code != null ? detail(answer) + " (" + code + ")" : switch (status) {
            case 421 -> PEER_PORT_HINT;
            case 407 -> PROXY_PASSWORD_HINT;
            default -> "HTTP " + status + ", not from Palisade";
        };
        onFailure.accept(new FailedAttempt(node.url, reason, FailedAttempt.rejectsCredential(code)));
        hasNodeError |= code != null;
        keepsToken &= !"unauthenticated".equals(code) && !"issuer_unavailable".equals(code);
        if (code == null) {
            // Status 421 comes from the port that nodes use for each other. That port executes no client requests.
            maybeApplied |= status != 421;
        } else if (code.equals("unauthenticated") && rejections.shouldRetry(token, cluster)) {
            rejection = answer;
        } else if (!Boolean.TRUE.equals(answer.get("retryable")) || code.equals("held_back")
                || waitUntil != 0 && LIMIT_CODES.contains(code)) {
            // held_back is marked as retryable, but the client must join the queue instead of retrying.
            // A wait that a limit keeps out of the queue begins again, with the time that it then has left.
            recordAnswer(node);
            throw refused(answer, maybeApplied && !DECISION_CODES.contains(code));
        } else {
            maybeApplied |= "unknown".equals(Json.text(answer, "outcome"));
            rejection = CLUSTER_WIDE_CODES.contains(code) ? answer : rejection;
            // Without a leader or after a deadline, ask the next node at once: it may know a leader. Otherwise pause,
            // because if one node is overloaded, the other nodes are too.
            if (!code.equals("no_leader") && !code.equals("deadline_exceeded")) {
                failures.put(node.url, reason);
                return retryAfter(answer);
            }
        }
        recordFailure(node, reason, attempt);
        return 0;
    }

    static long retryAfter(Map<String, Object> problem) {
        return Math.clamp(Json.number(problem, "retry_after_ms"), 1, MAX_RETRY_AFTER);
    }

    private void recordAnswer(Node node) {
        node.recordSuccess();
        cluster.restoreQuickRetries();
        cluster.hasAnswered = true;
        cluster.failingSince.set(Long.MAX_VALUE);
    }

    private void recordSuccess(Node node) {
        recordAnswer(node);
        cluster.servedAt = now();
        cluster.aliveAt = now();
        if (!keepsToken) {
            cluster.credentials.accepted = token;
        }
    }

    private void recordFailure(Node node, String reason, long limit) {
        node.recordFailure();
        cluster.failingSince.compareAndSet(Long.MAX_VALUE, now());
        if (limit >= ATTEMPT_TIMEOUT || !failures.containsKey(node.url)) {
            // An attempt that had little time does not replace an earlier failure, which says more about the cause.
            failures.put(node.url, reason);
        }
        if (patientUntil != 0) {
            failingSince = failingSince != 0 ? failingSince : wait > 0 ? now() : began;
            // A node that has no majority passes health checks too. So they count only until a node reports an error.
            long signOfLife = Math.max(failingSince, hasNodeError ? cluster.servedAt : cluster.aliveAt);
            long giveUpAt = Math.min(patientUntil, signOfLife + cluster.timeout);
            until = wait > 0 ? giveUpAt : Math.max(until, Math.min(giveUpAt, began + MAX_REPEAT_TIME));
        }
    }

    private PalisadeException finalError() {
        boolean isUnknown = maybeApplied && body != null;
        return rejection != null && !isUnknown
                ? refused(rejection, false) : new UnavailableException(reasons(), isUnknown, untrustedInRow > 0);
    }

    private String reasons() {
        String reasons = failures.entrySet().stream()
                .map(failure -> failure.getKey() + ": " + failure.getValue())
                .collect(Collectors.joining("; "));
        if (reasons.contains(PEER_PORT_HINT) || failures.keySet().stream().anyMatch(url -> url.matches(".*:7[23]0[123]"))) {
            reasons += "; by default, this client's ports are those from 7101 on; those from 7201 are for nodes, and those from"
                    + " 7301 for Redis clients";
        }
        return reasons.isEmpty() ? "there was no time left to ask a node" : reasons;
    }

    /** Says in a few words why a node did not answer. */
    private static String reason(IOException error) {
        Throwable cause = causeOf(error);
        String message = String.valueOf(cause.getMessage());
        if (cause instanceof CertificateException) {
            while (cause.getCause() != null) {
                cause = cause.getCause();
            }
            String advice = cause instanceof CertPathBuilderException ? "; specify the CA that issued it with ca(...)" : "";
            return "its certificate is not accepted: " + cause.getMessage() + advice;
        }
        if (message.toLowerCase(Locale.ROOT).contains("unrecognized ssl message")) {
            return "the node serves http, not https";
        }
        if (cause instanceof Connection.TunnelRefused refusal) {
            return refusal.status == 407 ? PROXY_PASSWORD_HINT : message;
        }
        if (wantsCertificate(cause)) {
            return "it requires a valid client certificate: see certificate(...) (" + message + ")";
        }
        boolean isTimeout = cause instanceof SocketTimeoutException;
        if (error instanceof Exchange.NotConnected) {
            // The JDK's HTTP client gives no message if the connection is refused, or if the name does not resolve.
            String why = isTimeout ? "no response in time" : cause instanceof UnresolvedAddressException ? "unknown host"
                    : cause.getMessage() == null ? "refused or unreachable" : message;
            return "cannot connect (" + why + ")";
        }
        if (isTimeout) {
            return "no response in time";
        }
        return isCut(error) ? "the connection was closed" : message;
    }

    private static boolean wantsCertificate(Throwable cause) {
        return cause instanceof SSLException
                && String.valueOf(cause.getMessage()).matches(".*(certificate_required|bad_certificate|unknown_ca).*");
    }

    private static boolean isCut(IOException error) {
        Throwable cause = causeOf(error);
        return cause instanceof EOFException
                || String.valueOf(cause.getMessage()).matches(".*(Connection reset|Broken pipe|received no bytes).*");
    }

    /** Returns the {@code CertificateException} among the causes, or else the root cause. */
    static Throwable causeOf(Throwable error) {
        Throwable cause = error;
        while (cause.getCause() != null && !(cause instanceof CertificateException)) {
            cause = cause.getCause();
        }
        return cause;
    }

    static RefusedException refused(Map<String, Object> problem, boolean maybeApplied) {
        return new RefusedException(problem, detail(problem), maybeApplied);
    }

    private static String detail(Map<String, Object> problem) {
        String detail = Json.text(problem, "detail");
        return detail != null ? detail : String.valueOf(problem.get("title"));
    }
}
