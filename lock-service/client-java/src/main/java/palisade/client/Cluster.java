package palisade.client;

import static palisade.client.BootClock.now;

import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Semaphore;
import java.util.concurrent.ThreadFactory;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.IntSupplier;

/** Chooses the node for each request, and runs the client's background threads. */
final class Cluster {
    private static final System.Logger LOG = System.getLogger("palisade.client");
    /**
     * The retry budget, which all calls of a client share. A call needs one retry from the budget for each further
     * round of attempts. The budget holds at most this many retries, and grows by {@code RETRIES_PER_SECOND}. So many
     * calls that fail together do not multiply the load on a cluster in trouble.
     */
    private static final double MAX_RETRY_BUDGET = 30;
    private static final double RETRIES_PER_SECOND = 10;
    /**
     * How many requests a client sends at the same time, each on its own connection. Further requests wait in the
     * client. Renewals and requests that wait for a lock do not count: see {@link Transport#QUEUED_AFTER}.
     */
    static final int MAX_PARALLEL_REQUESTS = 64;
    /** How many rounds may follow a cut connection without a pause, in all calls together, until a node answers. */
    private static final int MAX_QUICK_RETRIES = 2 * MAX_PARALLEL_REQUESTS;

    final List<Node> nodes;
    /** How long a call may take, in milliseconds. */
    final long timeout;
    final Credentials credentials;
    final HostNames names;
    final Transport transport;
    final LeaderSearch leader;
    final Semaphore requests = new Semaphore(MAX_PARALLEL_REQUESTS, true);
    /** For releases, and for retries that may have had an effect. Behind new acquires, they would keep locks in vain. */
    final Semaphore urgentRequests = new Semaphore(MAX_PARALLEL_REQUESTS, true);
    /** When the client noticed the first failure since a node last answered, or {@code Long.MAX_VALUE}. */
    final AtomicLong failingSince = new AtomicLong(Long.MAX_VALUE);
    /** Whether any node has ever answered. */
    volatile boolean hasAnswered;
    /** When a node last served a request, and when a node last served a request or passed a health check. */
    volatile long servedAt = Long.MIN_VALUE;
    volatile long aliveAt = Long.MIN_VALUE;
    final Slack slack = new Slack();
    volatile boolean isClosed;
    /** Whether {@link #close} has stopped waiting for releases. From then on, a release asks each node only once. */
    volatile boolean hasEndedRetries;
    final RenewalLoop renewals = new RenewalLoop(this);
    final OwnLocks ownLocks = new OwnLocks();
    final Threads threads = new Threads();
    /** For tasks on which no held lock depends. */
    final ExecutorService background = threads.onDemand;

    /** How many releases are queued or running in the background. */
    private final AtomicInteger releasing = new AtomicInteger();
    /** The locks that the background is freeing, and until when a new request for them should wait for that. */
    final Map<Object, Long> freeing = new ConcurrentHashMap<>();
    private boolean hasShutdownHook;
    private double retryBudget = MAX_RETRY_BUDGET;
    private long budgetUpdatedAt = now();
    private final AtomicInteger quickRetries = new AtomicInteger();

    Cluster(PalisadeClient.Builder options) {
        Settings settings = Settings.of(options, System.getenv());
        nodes = settings.nodes();
        names = new HostNames(nodes, threads.lookups);
        timeout = options.timeout;
        credentials = new Credentials(settings.token(), settings.tokenFile());
        transport = new Transport(options, settings, names, threads);
        leader = new LeaderSearch(this);
    }

    static ThreadFactory daemon(String name) {
        return Thread.ofPlatform().name(name).daemon().factory();
    }

    /**
     * Returns the first working node that is not in {@code asked}. If the client avoids all remaining nodes, returns
     * the node whose avoid time ends first.
     */
    Node chooseNode(Set<Node> asked) {
        Node best = null;
        long bestUntil = Long.MAX_VALUE;
        int first = leader.preferred;
        for (int number = 0; number < nodes.size(); number++) {
            Node node = nodes.get((first + number) % nodes.size());
            long until = asked.contains(node) ? Long.MAX_VALUE : node.avoidUntil(this);
            if (until == 0) {
                return node;
            }
            if (until < bestUntil) {
                best = node;
                bestUntil = until;
            }
        }
        return best;
    }

    /** Takes a retry from the budget, and returns for how many milliseconds to wait for it. */
    synchronized long takeRetry() {
        long now = now();
        retryBudget = Math.min(retryBudget + (now - budgetUpdatedAt) / 1000.0 * RETRIES_PER_SECOND, MAX_RETRY_BUDGET) - 1;
        budgetUpdatedAt = now;
        return (long) Math.max(-retryBudget / RETRIES_PER_SECOND * 1000, 0);
    }

    boolean takeQuickRetry() {
        return quickRetries.getAndUpdate(left -> Math.max(left - 1, 0)) > 0;
    }

    void restoreQuickRetries() {
        quickRetries.set(MAX_QUICK_RETRIES);
    }

    // Leases.

    void forget(Lease lease) {
        renewals.remove(lease);
        ownLocks.remove(lease);
    }

    /** Runs a release in the background. When the process ends, a shutdown hook waits for such releases. */
    void releaseLater(Runnable release) {
        synchronized (this) {
            if (!hasShutdownHook) {
                hasShutdownHook = true;
                try {
                    Runtime.getRuntime().addShutdownHook(new Thread(() -> awaitReleases(releasing::get)));
                } catch (IllegalStateException processEnds) {
                    // The process is already ending. The releases continue for as long as it runs.
                }
            }
        }
        releasing.incrementAndGet();
        try {
            threads.releases.execute(() -> {
                try {
                    release.run();
                } finally {
                    releasing.decrementAndGet();
                }
            });
        } catch (OutOfMemoryError noThread) { // The spare threads have ended, some time after the last lock was lost.
            releasing.decrementAndGet();
            threads.warn("a lost lock could not be released, and becomes free after its TTL: " + noThread.getMessage());
        }
    }

    /** Whether the JVM is running its shutdown hooks. */
    static boolean isJvmExiting() {
        try {
            Runtime.getRuntime().removeShutdownHook(new Thread());
            return false;
        } catch (IllegalStateException hooksAreRunning) {
            return true;
        }
    }

    /**
     * Waits until no lease is {@code pending}, or the cluster has ended none of them for 3 s. Logs how many are left. An
     * interrupt does not end the wait.
     */
    private void awaitReleases(IntSupplier pending) {
        boolean wasInterrupted = false;
        long progressAt = now();
        int left = pending.getAsInt();
        for (int fewest = left; left > 0 && now() < progressAt + Lease.MAX_RELEASE_WAIT; ) {
            try {
                Thread.sleep(5);
            } catch (InterruptedException error) {
                wasInterrupted = true;
            }
            left = pending.getAsInt();
            // Releases that give up lower the number too.
            if (left < fewest && servedAt >= progressAt) {
                fewest = left;
                progressAt = now();
            }
        }
        if (left > 0) {
            warnBeforeExit("leases that were not released, and whose locks become free after their TTL: " + left);
        }
        if (wasInterrupted) {
            Thread.currentThread().interrupt();
        }
    }

    private static void warnBeforeExit(String message) {
        if (isJvmExiting()) {
            System.err.println("palisade: " + message); // The logger's own shutdown hook may have closed it.
        } else {
            LOG.log(System.Logger.Level.WARNING, message);
        }
    }

    /**
     * Ends all waits, and reports all held locks as lost. Then waits until their holders have closed them, and the
     * releases in the background are done.
     */
    void close() {
        isClosed = true;
        // The program may still use what a lock protects, so the lock only becomes free after its TTL.
        renewals.leases.forEach(lease -> lease.lose("the client was closed"));
        awaitReleases(() -> {
            nodes.forEach(Node::closeWaits);
            return Math.max(renewals.leases.size(), releasing.get()); // Most leases that are being released count in both.
        });
        hasEndedRetries = true;
        renewals.leases.clear();
        transport.idle.close();
    }
}
