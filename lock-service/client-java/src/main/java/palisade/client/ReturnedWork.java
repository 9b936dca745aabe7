package palisade.client;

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

    /** Cancels the work if it has certainly not started. Throws if it may have started meanwhile, because its end is then hidden. */
    default void cancelIfIdle() {}

    /** Asks running work to stop. Afterwards, its end may no longer be observable. */
    default void stop() {}

    /** The exception with which the work has ended, or null. */
    default Throwable failure() {
        return null;
    }

    /** Throws if finished work has failed. */
    default void requireSuccess() {}

    /** Returns null if the value is no work. */
    static ReturnedWork of(Object value) {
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

        Object[] content() {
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
            // The task can become due just before it is cancelled.
            if (isIdle() && future.cancel(true) && !isIdle()) {
                throw new IllegalArgumentException("the work has returned " + advice());
            }
        }

        /** A periodic task gets its next delay only after a run. */
        private boolean isIdle() {
            return future instanceof ScheduledFuture<?> scheduled && scheduled.getDelay(TimeUnit.NANOSECONDS) > 0;
        }

        @Override
        public void stop() {
            future.cancel(true);
        }

        @Override
        public Throwable failure() {
            return future.state() == Future.State.FAILED ? future.exceptionNow() : null;
        }

        @Override
        public void requireSuccess() {
            if (future.isCancelled()) {
                throw new CancellationException("the job has returned a cancelled Future");
            }
            Throwable cause = failure();
            if (cause != null) {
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
