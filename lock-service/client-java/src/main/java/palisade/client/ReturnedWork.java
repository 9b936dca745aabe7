package palisade.client;

import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Collection;
import java.util.Collections;
import java.util.Deque;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.ScheduledFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.stream.BaseStream;

/** A part of a function's result whose type shows that it is work: a future, a thread, a process or a stream. */
sealed interface ReturnedWork {
    /** How many milliseconds pass between two checks of the lock. */
    long CHECK_INTERVAL = 10;

    /** Says what this is, and what the function should have done with it. */
    String advice();

    boolean isFinished();

    /** Waits for at most {@link #CHECK_INTERVAL}, and returns whether nothing runs any more. */
    boolean awaitEnd() throws InterruptedException;

    /** Cancels the work if it has certainly not started. */
    default void cancelIfIdle() {}

    /** Asks running work to stop. Afterwards, its end may no longer be observable. */
    default void stop() {}

    /** Throws if finished work has failed. */
    default void requireSuccess() {}

    /**
     * Returns the work in {@code result} if all of it has finished. Otherwise waits until nothing runs any more, and throws.
     *
     * @throws IllegalArgumentException if some of the work was unfinished
     * @throws LockLostException if the lock is lost during the wait
     */
    static List<ReturnedWork> requireFinished(Object result, HeldLock lock) throws InterruptedException {
        List<ReturnedWork> parts = findIn(result);
        ReturnedWork unfinished = parts.stream().filter(part -> !part.isFinished()).findFirst().orElse(null);
        if (unfinished == null) {
            return parts;
        }
        String mistake = "the work has returned " + unfinished.advice();
        lock.lease.warn(mistake + ". The lock stays held until it has ended"); // It may never end.
        try {
            // A future's result can be further work.
            for (int known = 0; parts.size() > known; parts = findIn(result)) {
                known = parts.size();
                awaitAll(parts, lock);
            }
        } catch (InterruptedException | LockLostException error) {
            lock.lease.abandon();
            findIn(result).forEach(ReturnedWork::stop);
            throw error;
        }
        throw new IllegalArgumentException(lock.lease.names() + ": " + mistake);
    }

    private static void awaitAll(List<ReturnedWork> parts, HeldLock lock) throws InterruptedException {
        parts.forEach(ReturnedWork::cancelIfIdle);
        for (ReturnedWork part : parts) {
            while (!part.awaitEnd()) {
                lock.check();
                part.cancelIfIdle();
            }
        }
    }

    /** Looks into arrays, the results of futures, and the JDK's own containers. Those of other libraries may load lazily. */
    private static List<ReturnedWork> findIn(Object result) {
        List<ReturnedWork> parts = new ArrayList<>();
        Set<Object> seen = Collections.newSetFromMap(new IdentityHashMap<>());
        Deque<Object[]> pending = new ArrayDeque<>();
        pending.add(new Object[] {result});
        while (!pending.isEmpty()) {
            for (Object value : pending.remove()) {
                ReturnedWork part = of(value);
                Object[] content = part instanceof OfFuture future ? future.content() : contentOf(value);
                if ((part != null || content != null) && seen.add(value)) {
                    Optional.ofNullable(part).ifPresent(parts::add);
                    Optional.ofNullable(content).ifPresent(pending::add);
                }
            }
        }
        return parts;
    }

    private static ReturnedWork of(Object value) {
        return switch (value) {
            case CompletionStage<?> stage -> new OfFuture(futureOf(stage));
            case Future<?> future -> new OfFuture(future);
            case Thread thread when thread != Thread.currentThread() -> new OfThread(thread);
            case Process process -> new OfProcess(process);
            case BaseStream<?, ?> stream -> new OfStream(stream);
            case null, default -> null;
        };
    }

    private static Future<?> futureOf(CompletionStage<?> stage) {
        try {
            return stage.toCompletableFuture();
        } catch (UnsupportedOperationException optional) {
            var future = new CompletableFuture<>();
            stage.handle((value, error) -> error == null ? future.complete(value) : future.completeExceptionally(error));
            return future;
        }
    }

    private static Object[] contentOf(Object value) {
        return switch (value) {
            case Object[] array -> array;
            case Optional<?> optional -> optional.stream().toArray();
            case Collection<?> collection when isBuiltIn(value) -> collection.toArray();
            case Map<?, ?> map when isBuiltIn(value) -> new Object[] {map.keySet().toArray(), map.values().toArray()};
            case Map.Entry<?, ?> entry when isBuiltIn(value) -> new Object[] {entry.getKey(), entry.getValue()};
            case null, default -> null;
        };
    }

    private static boolean isBuiltIn(Object value) {
        return value.getClass().getModule() == Object.class.getModule();
    }

    /** {@code cancel} succeeds for a running task too, and then hides its end. So most futures cannot be cancelled. */
    record OfFuture(Future<?> future) implements ReturnedWork {
        @Override
        public String advice() {
            return "an unfinished Future: wait for it with get() or join(), or start it after the lock is released";
        }

        @Override
        public boolean isFinished() {
            return future.isDone();
        }

        private Object[] content() {
            return future.state() == Future.State.SUCCESS ? new Object[] {future.resultNow()} : null;
        }

        @Override
        public boolean awaitEnd() throws InterruptedException {
            try {
                future.get(CHECK_INTERVAL, TimeUnit.MILLISECONDS);
            } catch (ExecutionException | CancellationException | TimeoutException error) {
                // The result tells them apart. The call fails in any case.
            }
            return future.isDone();
        }

        @Override
        public void cancelIfIdle() {
            // A periodic task gets its next delay only after a run.
            if (future instanceof ScheduledFuture<?> scheduled && scheduled.getDelay(TimeUnit.MILLISECONDS) > 0) {
                future.cancel(false);
            }
        }

        @Override
        public void stop() {
            future.cancel(true);
        }

        @Override
        public void requireSuccess() {
            if (future.isCancelled()) {
                throw new CancellationException("the job has returned a cancelled Future");
            }
            if (future.state() == Future.State.FAILED) {
                Throwable cause = future.exceptionNow();
                throw cause instanceof RuntimeException unchecked ? unchecked : new CompletionException(cause);
            }
        }
    }

    record OfThread(Thread thread) implements ReturnedWork {
        @Override
        public String advice() {
            return "an unfinished Thread: wait for it with join(), or start it after the lock is released";
        }

        @Override
        public boolean isFinished() {
            return thread.getState() == Thread.State.TERMINATED;
        }

        @Override
        public boolean awaitEnd() throws InterruptedException {
            thread.join(CHECK_INTERVAL);
            return !thread.isAlive();
        }

        @Override
        public void stop() {
            thread.interrupt();
        }
    }

    record OfProcess(Process process) implements ReturnedWork {
        @Override
        public String advice() {
            return "a running Process: wait for it with waitFor(), or start it after the lock is released";
        }

        @Override
        public boolean isFinished() {
            return !process.isAlive();
        }

        @Override
        public boolean awaitEnd() throws InterruptedException {
            return process.waitFor(CHECK_INTERVAL, TimeUnit.MILLISECONDS);
        }

        @Override
        public void stop() {
            process.destroy();
        }

        @Override
        public void requireSuccess() {
            if (process.exitValue() != 0) {
                throw new JobException("the job's process has exited with status " + process.exitValue());
            }
        }
    }

    record OfStream(BaseStream<?, ?> stream) implements ReturnedWork {
        @Override
        public String advice() {
            return "a Stream, whose steps would run without the lock: end it with toList() or forEach(...)";
        }

        @Override
        public boolean isFinished() {
            return false;
        }

        @Override
        public boolean awaitEnd() {
            return true;
        }

        @Override
        public void cancelIfIdle() {
            stream.close();
        }
    }
}
