package palisade.client;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;

/**
 * The background threads of one client.
 *
 * <p>A task normally gets a thread at once. If the process is at its limit of threads, the task waits for a spare thread
 * instead. Spare threads exist while the client has leases. Each kind of task has its own, so that a hung DNS lookup or
 * listener delays no renewal. Virtual threads would not help, because their carriers are started on demand too.
 */
final class Threads {
    private static final System.Logger LOG = System.getLogger("palisade.client");
    /** At the limit of threads, further listeners wait until one of these has returned, or a thread can be started. */
    private static final int MAX_SPARE_LISTENERS = 16;
    /** While the program's logger hangs, warnings beyond this number are dropped. */
    private static final int MAX_QUEUED_WARNINGS = 100_000;
    /** The leases, nodes and requests of the client limit how many tasks there are. */
    private static final int ALL = Integer.MAX_VALUE;

    /** Has no spare threads, so it throws {@code OutOfMemoryError} at the limit. */
    final ExecutorService onDemand = Executors.newCachedThreadPool(Cluster.daemon("palisade"));

    private final List<ThreadPoolExecutor> spares = new ArrayList<>();
    private final ThreadPoolExecutor spareListeners = pool("palisade-spare-listener", 1, ALL);
    private final AtomicInteger unfinishedListeners = new AtomicInteger();
    private final ThreadPoolExecutor log = spare("palisade-log", MAX_QUEUED_WARNINGS);
    private final ScheduledThreadPoolExecutor timer = timer();

    final Executor renewals = withOwnSpare("palisade-spare-renewal");
    final Executor lookups = withOwnSpare("palisade-spare-dns");
    final Executor healthChecks = withOwnSpare("palisade-spare-health");
    final Executor releases =
            either(pool("palisade-release", Cluster.MAX_PARALLEL_REQUESTS, ALL), spare("palisade-spare-release", ALL));
    private final Executor listeners = either(onDemand, spareListeners);
    final Executor observers = either(onDemand, log);

    /** Creates a pool whose idle threads end, so that an unused client leaves no thread behind. */
    private static ThreadPoolExecutor pool(String name, int threads, int maxQueued) {
        var pool = new ThreadPoolExecutor(threads, threads, 1, TimeUnit.SECONDS, new LinkedBlockingQueue<>(maxQueued),
                Cluster.daemon(name), new ThreadPoolExecutor.DiscardPolicy());
        pool.allowCoreThreadTimeOut(true);
        return pool;
    }

    /** Creates the executor for one kind of task. Call it before the client has leases. */
    Executor withOwnSpare(String name) {
        return either(onDemand, spare(name, ALL));
    }

    private ThreadPoolExecutor spare(String name, int maxQueued) {
        spares.add(pool(name, 1, maxQueued));
        return spares.getLast();
    }

    private ScheduledThreadPoolExecutor timer() {
        var pool = new ScheduledThreadPoolExecutor(1, Cluster.daemon("palisade-timer"));
        pool.setRemoveOnCancelPolicy(true);
        pool.setKeepAliveTime(1, TimeUnit.SECONDS);
        pool.allowCoreThreadTimeOut(true);
        spares.add(pool);
        return pool;
    }

    /**
     * Runs a task after this many milliseconds. It must not block, because one thread runs them all. Throws
     * {@code OutOfMemoryError} at the limit of threads, unless the spare threads exist.
     */
    Future<?> after(long delay, Runnable task) {
        return timer.schedule(guarded(task), delay, TimeUnit.MILLISECONDS);
    }

    /** Logs a warning in the background, because the program's logger may block. */
    void warn(String message) {
        Runnable write = () -> LOG.log(System.Logger.Level.WARNING, message);
        try {
            log.execute(guarded(write));
        } catch (OutOfMemoryError noThread) {
            write.run();
        }
    }

    private static Executor either(Executor usual, Executor spare) {
        return task -> {
            try {
                usual.execute(task);
            } catch (OutOfMemoryError noThread) {
                spare.execute(guarded(task));
            }
        };
    }

    /** An exception would end the spare thread, and no new one could be started. */
    private static Runnable guarded(Runnable task) {
        return () -> {
            try {
                task.run();
            } catch (RuntimeException | Error error) {
                LOG.log(System.Logger.Level.WARNING, "a background task has failed", error);
            }
        };
    }

    /** Starts the spare threads, and keeps them until {@link #endReserve}. Throws {@code OutOfMemoryError} at the limit. */
    void reserve() {
        spares.forEach(Threads::keepStarted);
    }

    /** The same for this number of listeners, each of which may block, besides those that have not returned yet. */
    void reserveListeners(int count) {
        int before = spareListeners.getCorePoolSize();
        try {
            resizeListeners(Math.clamp(count + unfinishedListeners.get(), before, MAX_SPARE_LISTENERS));
            keepStarted(spareListeners);
        } catch (OutOfMemoryError noThread) {
            resizeListeners(before); // A pool with a missing thread tries to start it, instead of using the others.
            throw noThread;
        }
    }

    private void resizeListeners(int count) {
        if (count > spareListeners.getCorePoolSize()) {
            spareListeners.setMaximumPoolSize(count);
            spareListeners.setCorePoolSize(count);
        } else if (count < spareListeners.getCorePoolSize()) {
            spareListeners.setCorePoolSize(count);
            spareListeners.setMaximumPoolSize(count);
        }
    }

    private static void keepStarted(ThreadPoolExecutor pool) {
        pool.allowCoreThreadTimeOut(false);
        pool.prestartAllCoreThreads();
    }

    void endReserve() {
        spares.forEach(pool -> pool.allowCoreThreadTimeOut(true));
        spareListeners.allowCoreThreadTimeOut(true);
        resizeListeners(1);
    }

    CompletableFuture<Void> startListener(Runnable listener) {
        unfinishedListeners.incrementAndGet();
        return CompletableFuture.runAsync(listener, listeners).whenComplete((_, _) -> unfinishedListeners.decrementAndGet());
    }

    /** Gives each listener that waits behind blocked ones a new thread, if that has become possible. */
    void startWaitingListeners() {
        for (int left = spareListeners.getQueue().size(); left > 0; left--) {
            Runnable listener = spareListeners.getQueue().poll();
            try {
                if (listener != null) {
                    onDemand.execute(listener);
                }
            } catch (OutOfMemoryError noThread) {
                spareListeners.execute(listener);
                return;
            }
        }
    }

    /** Whether no listener waits for a thread. */
    boolean haveAllListenersStarted() {
        return spareListeners.getQueue().isEmpty();
    }
}
