package palisade.client;

import static palisade.client.BootClock.now;

import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.Semaphore;
import java.util.concurrent.ThreadFactory;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.BooleanSupplier;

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
     * client. Renewals and requests that wait for a lock do not count.
     */
    private static final int MAX_PARALLEL_REQUESTS = 64;
    /** How many rounds may follow a cut connection without a pause, in all calls together, until a node answers. */
    private static final int MAX_QUICK_RETRIES = 2 * MAX_PARALLEL_REQUESTS;
    private static final int MAX_PARALLEL_RELEASES = 16;
    /** While the program's logger hangs, warnings beyond this number are dropped. */
    private static final int MAX_QUEUED_WARNINGS = 100_000;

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
    /** Gives each task a thread at once, so that no task waits for another. */
    final ExecutorService background = Executors.newCachedThreadPool(daemon("palisade"));

    private final ExecutorService releases = pool("palisade-release", MAX_PARALLEL_RELEASES, Integer.MAX_VALUE);
    private final ExecutorService warnings = pool("palisade-log", 1, MAX_QUEUED_WARNINGS);
    /** How many tasks of {@code releases} are queued or running. */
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
        names = new HostNames(nodes, background);
        timeout = options.timeout;
        credentials = new Credentials(settings.token(), settings.tokenFile());
        transport = new Transport(options, settings, names, background);
        leader = new LeaderSearch(this);
    }

    static ThreadFactory daemon(String name) {
        return Thread.ofPlatform().name(name).daemon().factory();
    }

    /** Creates a pool whose idle threads end, so that an unused client leaves no thread behind. */
    private static ExecutorService pool(String name, int threads, int maxQueued) {
        var pool = new ThreadPoolExecutor(threads, threads, 10, TimeUnit.SECONDS, new LinkedBlockingQueue<>(maxQueued),
                daemon(name), new ThreadPoolExecutor.DiscardPolicy());
        pool.allowCoreThreadTimeOut(true);
        return pool;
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

    /** Logs a warning in the background, because the program's logger may block. */
    void warn(String message) {
        Runnable log = () -> LOG.log(System.Logger.Level.WARNING, message);
        try {
            warnings.execute(log);
        } catch (OutOfMemoryError noThread) {
            log.run();
        }
    }

    // Leases.

    void forget(Lease lease) {
        renewals.leases.remove(lease);
    }

    /** Runs a release in the background. When the process ends, a shutdown hook waits up to 3 s for such releases. */
    void releaseLater(Runnable release) {
        synchronized (this) {
            if (!hasShutdownHook) {
                hasShutdownHook = true;
                try {
                    Runtime.getRuntime().addShutdownHook(new Thread(() -> await(() -> releasing.get() == 0)));
                } catch (IllegalStateException processEnds) {
                    // The process is already ending. The releases continue for as long as it runs.
                }
            }
        }
        releasing.incrementAndGet();
        releases.execute(() -> {
            try {
                release.run();
            } finally {
                releasing.decrementAndGet();
            }
        });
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

    /** Waits until {@code isDone} is true, for at most 3 s. An interrupt does not end the wait. */
    private static void await(BooleanSupplier isDone) {
        boolean wasInterrupted = false;
        for (long until = now() + Lease.MAX_RELEASE_WAIT; !isDone.getAsBoolean() && now() < until; ) {
            try {
                Thread.sleep(5);
            } catch (InterruptedException error) {
                wasInterrupted = true;
            }
        }
        if (wasInterrupted) {
            Thread.currentThread().interrupt();
        }
    }

    /**
     * Ends all waits, and reports all held locks as lost. Then waits up to 3 s until their holders have closed them,
     * and the releases in the background are done.
     */
    void close() {
        isClosed = true;
        // The program may still use what a lock protects, so the lock only becomes free after its TTL.
        renewals.leases.forEach(lease -> lease.lose("the client was closed"));
        await(() -> {
            nodes.forEach(Node::closeWaits);
            return renewals.leases.isEmpty() && releasing.get() == 0;
        });
        hasEndedRetries = true;
        renewals.leases.clear();
        transport.close();
    }
}
