package palisade.client;

import static palisade.client.BootClock.now;

import java.util.List;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;

/**
 * The one thread that looks after all leases of a client: it notices passed deadlines, and starts the renewals that are
 * due. It neither waits for a request nor runs the program's code. All times are in milliseconds.
 */
final class RenewalLoop {
    /** Each round looks at all leases. The longest pause limits how late a new lease or a suspension is noticed. */
    private static final long MIN_PAUSE = 10;
    private static final long MAX_PAUSE = 250;
    /** How long this thread and the spare ones stay without leases, so that a series of short holds starts them only once. */
    private static final long MAX_IDLE_TIME = 10_000;

    /** The leases that have not ended. */
    final Set<Lease> leases = ConcurrentHashMap.newKeySet();
    /** Those of them that have a listener for their loss. */
    private final Set<Lease> listening = ConcurrentHashMap.newKeySet();
    final Pauses pauses = new Pauses();
    private final Cluster cluster;
    private final Semaphore endedRenewals = new Semaphore(0);
    private boolean isRunning;
    private long neededAt;

    RenewalLoop(Cluster cluster) {
        this.cluster = cluster;
    }

    /** Throws unless everything exists that is needed to renew the lease and to report its loss. */
    synchronized void add(Lease lease) {
        try {
            if (!isRunning) {
                cluster.threads.reserve();
                Cluster.daemon("palisade-leases").newThread(this::run).start();
                isRunning = true;
            }
            if (lease.hasListener()) {
                cluster.threads.reserveListeners(listening.size() + 1);
                listening.add(lease);
            }
        } catch (OutOfMemoryError error) {
            if (!isRunning) {
                cluster.threads.endReserve();
            }
            throw UnavailableException.because(
                    lease.names() + ": cannot start the threads that a held lock needs (" + error.getMessage() + ")", false);
        }
        leases.add(lease);
        neededAt = now();
    }

    void remove(Lease lease) {
        leases.remove(lease);
        listening.remove(lease);
    }

    private synchronized boolean isNeeded() {
        boolean isBusy = !leases.isEmpty() || !cluster.threads.haveAllListenersStarted();
        neededAt = isBusy ? now() : neededAt;
        isRunning = isBusy || !cluster.isClosed && now() < neededAt + MAX_IDLE_TIME;
        if (!isRunning) {
            pauses.expect(now(), Pauses.NEVER);
            cluster.threads.endReserve();
        }
        return isRunning;
    }

    private void run() {
        while (isNeeded()) {
            long next = now() + MAX_PAUSE;
            try {
                next = Math.min(next, lookAfterLeases());
                long now = now();
                pauses.expect(now, Math.max(next, now + MIN_PAUSE));
                cluster.threads.startWaitingListeners();
                // This starts the health checks that are due, for example of nodes at which requests wait.
                cluster.nodes.forEach(node -> node.avoidUntil(cluster));
            } catch (RuntimeException | OutOfMemoryError error) {
                // All locks depend on this thread, so it must continue.
                cluster.threads.warn("cannot renew the locks: " + error);
            }
            try {
                Thread.sleep(MIN_PAUSE);
                endedRenewals.tryAcquire(next - now(), TimeUnit.MILLISECONDS);
                endedRenewals.drainPermits();
            } catch (InterruptedException nobodyDoesThis) {
                // The next round only begins earlier.
            }
        }
    }

    /** Returns when there is something to do again. */
    private long lookAfterLeases() {
        long nextDeadline = Long.MAX_VALUE;
        long nextRenewal = Long.MAX_VALUE;
        long now = now(); // Reading the clock for each lease would be most of the work.
        for (Lease lease : leases) {
            nextDeadline = Math.min(nextDeadline, lease.checkDeadlines(now));
            nextRenewal = Math.min(nextRenewal, lease.renewAt(now));
        }
        if (now() >= nextRenewal && !cluster.isClosed) {
            List<Renewal.Entry> entries = leases.stream().map(Lease::joinRenewal).filter(Objects::nonNull).toList();
            Renewal.of(cluster, entries).forEach(this::start);
        }
        return Math.min(nextDeadline, nextRenewal);
    }

    private void start(Renewal renewal) {
        try {
            cluster.threads.renewals.execute(() -> {
                try {
                    renewal.send();
                } catch (InterruptedException | IllegalStateException clientIsClosed) {
                    // A closed client needs no renewal.
                } finally {
                    endedRenewals.release();
                }
            });
        } catch (OutOfMemoryError error) {
            renewal.fail(error.toString());
        }
    }

    /** Renews the lease with this secret in the calling thread, if it belongs to this client. */
    void renewNow(String secret) throws InterruptedException {
        for (Lease lease : leases) {
            if (lease.secret.equals(secret) && !cluster.isClosed) {
                new Renewal(cluster, List.of(lease.beginRenewal())).send();
                lease.checkDeadlines(now());
            }
        }
    }
}
