package palisade.client;

import static java.time.Duration.ofHours;
import static java.time.Duration.ofMillis;
import static java.util.concurrent.CompletableFuture.completedFuture;
import static java.util.concurrent.TimeUnit.HOURS;
import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static palisade.client.TestCluster.eventually;

import java.io.IOException;
import java.util.AbstractList;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.Callable;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.Delayed;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.ScheduledFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.function.Function;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import palisade.client.testing.FakeCluster;

/** Tests functions that return their work instead of waiting for it. */
@Timeout(120)
class ReturnedWorkTest {
    private final FakeCluster fake = new FakeCluster();
    private final PalisadeClient client = fake.client();
    private final LockRequest request = client.lock("a").ttl(ofHours(1));
    private final ScheduledExecutorService pool = Executors.newScheduledThreadPool(2);
    private final CompletableFuture<Void> end = new CompletableFuture<>();

    @AfterEach
    void stop() {
        end.complete(null);
        pool.shutdownNow();
        fake.close();
    }

    private Future<?> startHolding(Callable<?> call) throws Exception {
        var calling = new FutureTask<>(call);
        new Thread(calling).start();
        eventually("the lock is held", () -> fake.isHeld("a") || calling.isDone());
        assertThrows(TimeoutException.class, () -> calling.get(100, MILLISECONDS));
        assertTrue(fake.isHeld("a"));
        return calling;
    }

    private void assertFailsAfter(Runnable finish, Callable<?> call) throws Exception {
        Future<?> calling = startHolding(call);
        finish.run();
        Throwable error = assertThrows(ExecutionException.class, calling::get).getCause();
        assertInstanceOf(IllegalArgumentException.class, error);
        assertTrue(error.getMessage().contains("wait for it with"), error.getMessage());
        assertFalse(fake.isHeld("a"));
    }

    private RunState lastState() throws Exception {
        return client.history("a").holds().getFirst().state();
    }

    @ParameterizedTest
    @ValueSource(strings = {"call", "lead", "once", "record"})
    void the_lock_is_kept_until_a_task_has_ended_and_then_the_call_fails(String method) throws Exception {
        assertFailsAfter(() -> end.complete(null), () -> switch (method) {
            case "call" -> request.call(() -> pool.submit(end::join));
            case "lead" -> request.lead(_ -> pool.submit(end::join));
            case "once" -> request.once("v1", _ -> pool.submit(end::join));
            default -> {
                request.record(_ -> pool.submit(end::join));
                yield null;
            }
        });
        if (method.matches("once|record")) {
            assertEquals(RunState.FAILED, lastState());
        }
    }

    @Test
    void work_is_found_in_stages_threads_and_containers() throws Exception {
        List<Function<CompletableFuture<Void>, Object>> shapes = List.of(task -> task, CompletableFuture::minimalCompletionStage,
                task -> Thread.startVirtualThread(task::join), task -> new Object[] {null, task}, CompletableFuture::completedFuture,
                task -> Map.of("part", List.of(1, Optional.of(task))), task -> Map.entry(task, 1));
        for (var shape : shapes) {
            var task = new CompletableFuture<Void>();
            assertFailsAfter(() -> task.complete(null), () -> request.call(() -> shape.apply(task)));
        }
        Process process = new ProcessBuilder("cat").start();
        try {
            assertFailsAfter(process::destroy, () -> request.call(() -> process));
        } finally {
            process.destroy();
        }
    }

    @Test
    void work_that_a_future_returns_later_is_waited_for_too() throws Exception {
        var outer = new CompletableFuture<Object>();
        Future<?> calling = startHolding(() -> request.call(() -> outer));
        outer.complete(end);
        assertThrows(TimeoutException.class, () -> calling.get(100, MILLISECONDS));
        end.complete(null);
        assertThrows(ExecutionException.class, calling::get);
    }

    @Test
    void work_that_a_future_returns_during_the_check_is_waited_for_too() throws Exception {
        var outer = new CompletableFuture<Object>() {
            @Override
            public State state() {
                State before = super.state();
                complete(end);
                return before;
            }
        };
        assertFailsAfter(() -> end.complete(null), () -> request.call(() -> outer));
    }

    @Test
    void the_error_includes_a_failure_of_the_work() throws Exception {
        var failure = new ArithmeticException();
        Future<?> calling = startHolding(() -> request.once("v1", _ -> List.of(end, pool.schedule(() -> 1, 1, HOURS))));
        end.completeExceptionally(failure);
        assertSame(failure, assertThrows(ExecutionException.class, calling::get).getCause().getCause());
    }

    @Test
    void work_that_has_not_started_is_cancelled() {
        for (Future<?> task : List.of(pool.schedule(() -> 1, 1, HOURS), pool.scheduleAtFixedRate(() -> {}, 0, 1, HOURS))) {
            assertThrows(IllegalArgumentException.class, () -> request.call(() -> task));
            assertTrue(task.isCancelled());
        }
        Stream<Integer> lazy = Stream.of(1);
        assertThrows(IllegalArgumentException.class, () -> request.call(() -> lazy));
        assertThrows(IllegalStateException.class, lazy::toList);
        assertThrows(IllegalArgumentException.class, () -> request.call(() -> new Thread(() -> {})));
    }

    @Test
    void a_loss_ends_the_wait_and_stops_the_work() throws Exception {
        assertThrows(LockLostException.class, () -> request.maximumHold(ofMillis(100)).call(() -> end));
        assertTrue(end.isCancelled());
        eventually("the lock is released after the stop time", () -> !fake.isHeld("a"));
    }

    @Test
    void an_interrupt_ends_the_wait_but_does_not_free_the_lock_under_the_work() {
        assertThrows(InterruptedException.class, () -> request.once("v1", _ -> {
            Thread.currentThread().interrupt();
            return end;
        }));
        assertTrue(end.isCancelled());
        assertTrue(fake.isHeld("a"));
        assertEquals(List.of(), List.copyOf(client.cluster.renewals.leases), "the lease is still renewed");
    }

    @Test
    void an_error_during_the_wait_does_not_free_the_lock_under_the_work() {
        Stream<Integer> broken = Stream.of(1).onClose(() -> { throw new ArithmeticException(); });
        assertThrows(ArithmeticException.class, () -> request.call(() -> List.of(end, broken)));
        assertTrue(fake.isHeld("a"));
        assertTrue(end.isCancelled());
    }

    @Test
    void a_scheduled_task_that_starts_just_before_it_is_cancelled_does_not_run_without_the_lock() {
        class Due extends CompletableFuture<Void> implements ScheduledFuture<Void> {
            @Override
            public long getDelay(TimeUnit unit) {
                return isCancelled() ? 0 : 1;
            }

            @Override
            public int compareTo(Delayed other) {
                return 0;
            }
        }
        assertThrows(IllegalArgumentException.class, () -> request.call(Due::new));
        assertTrue(fake.isHeld("a"));
    }

    @Test
    void a_job_whose_finished_work_has_failed_is_no_success() throws Exception {
        var cancelled = new CompletableFuture<>();
        cancelled.cancel(false);
        Process process = new ProcessBuilder("false").start().onExit().get();
        Map<Object, Class<? extends Exception>> errors = Map.of(cancelled, CancellationException.class, process, JobException.class,
                CompletableFuture.failedStage(new IOException()), CompletionException.class,
                List.of(completedFuture(1), CompletableFuture.failedFuture(new ArithmeticException())), ArithmeticException.class);
        for (var row : errors.entrySet()) {
            assertThrows(row.getValue(), () -> request.record(_ -> row.getKey()));
            assertEquals(RunState.FAILED, lastState());
            assertSame(row.getKey(), request.call(row::getKey));
        }
    }

    @Test
    void finished_work_and_other_results_are_legitimate() throws Exception {
        List<Object> circle = new ArrayList<>();
        circle.add(circle);
        var lazy = new AbstractList<>() {
            @Override
            public Object get(int index) {
                throw new AssertionError("it was loaded");
            }

            @Override
            public int size() {
                return 1;
            }
        };
        Thread ended = Thread.startVirtualThread(() -> {});
        ended.join();
        for (Object result : new Object[] {null, circle, lazy, ended, Thread.currentThread(), CompletableFuture.completedStage(1),
                pool.invokeAll(List.of(() -> 1)), new ProcessBuilder("true").start().onExit().get()}) {
            assertTrue(result == request.call(() -> result));
            request.record(_ -> result);
            assertEquals(RunState.SUCCEEDED, lastState());
        }
    }

    @Test
    void jobs_can_be_blocks_method_references_and_expressions_with_a_value() throws Exception {
        Job<RuntimeException> variable = lock -> assertTrue(lock.isHeld());
        assertTrue(request.once("variable", variable));
        assertTrue(request.once("block", lock -> { assertTrue(lock.isHeld()); }));
        assertTrue(request.once("void method", variable::run));
        assertTrue(request.once("method with a value", HeldLock::check));
        assertTrue(request.once("expression", _ -> pool.submit(() -> {}).get()));
    }
}
