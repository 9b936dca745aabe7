package palisade.client;

import static palisade.client.BootClock.now;

import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Consumer;
import palisade.client.Observation.Kind;

/**
 * Tells the observer and OpenTelemetry about one wait, and about the hold that follows it. Its methods can block, so
 * the renewal loop must not call them.
 */
final class Reporter {
    /** How many milliseconds the report of a loss waits for the program's own listener. */
    private static final long LISTENER_HEAD_START = 250;

    private final Consumer<Observation> observer;
    private final Traces traces;
    private List<String> locks;
    private final Object callersContext;
    /** Completes when the observer has heard of the grant. A loss can happen earlier. */
    private final CompletableFuture<Void> grantReported = new CompletableFuture<>();
    private final AtomicBoolean hasEnded = new AtomicBoolean();
    /** The span of the wait, and later that of the hold. */
    private Traces.Span span;
    private long since;
    private long token;

    Reporter(PalisadeClient client, List<String> locks) {
        this.observer = client.observer;
        this.traces = client.traces;
        this.locks = locks;
        this.callersContext = traces.context();
    }

    /** The same thread must then call {@link #reportGrant} or {@link #reportFailure}. */
    void reportWait() {
        tell(new Observation(Kind.WAITING, locks, 0, Duration.ZERO, null));
        since = now();
        span = traces.start("palisade.wait", callersContext, locks);
        span.makeCurrent();
    }

    void reportFailure(Throwable error) {
        tell(endStep(Kind.FAILED, now(), error));
    }

    void reportGrant(List<String> granted, long fencingToken) {
        locks = granted;
        token = fencingToken;
        Observation acquired = endStep(Kind.ACQUIRED, now(), null);
        span = traces.start("palisade.hold", callersContext, locks);
        tell(acquired);
        grantReported.complete(null);
    }

    /** Reports that the hold ended at {@code time}. {@code loss} is null for a release. Only the first call counts. */
    void reportEnd(long time, LockLostException loss) {
        if (hasEnded.compareAndSet(false, true)) {
            grantReported.join();
            tell(endStep(loss == null ? Kind.RELEASED : Kind.LOST, time, loss));
        }
    }

    /** Reports a loss, but lets the program's listener go first. */
    void reportLossAfter(CompletableFuture<Void> listener, long time, LockLostException loss) {
        Callbacks.awaitReturn(listener, LISTENER_HEAD_START);
        reportEnd(time, loss);
    }

    private Observation endStep(Kind kind, long time, Throwable error) {
        Observation step = new Observation(kind, locks, token, Duration.ofMillis(Math.max(time - since, 0)), error);
        since = time;
        span.end(step);
        return step;
    }

    private void tell(Observation observation) {
        Callbacks.callSafely("the observer", observer, observation);
    }
}
