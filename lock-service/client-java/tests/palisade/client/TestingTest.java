package palisade.client;

import static java.time.Duration.ZERO;
import static java.time.Duration.ofMillis;
import static java.time.Duration.ofSeconds;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.Assertions.fail;
import static palisade.client.TestCluster.TEST_TIMEOUT;
import static palisade.client.TestCluster.eventually;

import java.io.IOException;
import java.net.http.HttpClient;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.DynamicTest;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestFactory;
import org.junit.jupiter.api.io.TempDir;
import palisade.client.testing.FakeCluster;
import palisade.client.testing.TestNode;

/** Tests the package {@code palisade.client.testing}, and that the fake agrees with a real node. */
class TestingTest {
    private static TestNode node;

    private interface Step {
        void on(String name) throws Exception;
    }

    /** The fake, or a real node with the same controls. */
    private record World(PalisadeClient client, Step hold, Step free) {}

    private interface Story {
        void play(World world, String name) throws Exception;
    }

    @BeforeAll
    static void start() throws Exception {
        node = TestNode.start();
    }

    @AfterAll
    static void stop() {
        node.close();
    }

    private static World real() {
        PalisadeClient other = node.client(options -> options.owner("somebody else").timeout(ofMillis(TEST_TIMEOUT)));
        Map<String, HeldLock> held = new HashMap<>();
        return new World(node.client(options -> options.timeout(ofMillis(TEST_TIMEOUT))),
                name -> held.put(name, other.lock(name).acquire()), name -> held.remove(name).close());
    }

    @Test
    void client_of_a_node_accepts_the_programs_http_client() throws Exception {
        HttpClient own = HttpClient.newHttpClient();
        assertEquals(List.of(), node.client(options -> options.httpClient(own).timeout(ofMillis(TEST_TIMEOUT)))
                .holders("unused"));
    }

    @Test
    void acquire_fails_if_any_own_hold_is_bound_to_the_thread() throws Exception {
        PalisadeClient client = real().client;
        // Which lease the client looks at first is left to chance.
        for (int round = 0; round < 8; round++) {
            String name = "read twice " + round;
            client.lock(name).shared().call(() -> {
                try (var closable = client.lock(name).shared().acquire()) {
                    var refused = assertThrows(LockHeldException.class,
                            () -> client.lock(name).timeout(ofSeconds(5)).acquire());
                    assertEquals("already_held", refused.code());
                    return closable.name();
                }
            });
        }
    }

    @TestFactory
    Stream<DynamicTest> the_fake_agrees_with_a_real_node() {
        Map<String, Story> stories = Map.of("interrupt", TestingTest::interrupt, "pool", TestingTest::pool,
                "own pool", TestingTest::ownPool, "dispatcher", TestingTest::dispatcher,
                "interrupted work", TestingTest::interruptedWork, "failed work", TestingTest::failedWork);
        return stories.entrySet().stream().flatMap(story -> Stream.of(
                DynamicTest.dynamicTest("real: " + story.getKey(), () -> story.getValue().play(real(), story.getKey())),
                DynamicTest.dynamicTest("fake: " + story.getKey(), () -> {
                    try (var fake = new FakeCluster()) {
                        story.getValue().play(new World(fake.client(), fake::hold, fake::free), story.getKey());
                    }
                })));
    }

    private static void failedWork(World world, String name) throws Exception {
        var error = new IOException();
        LockRequest request = world.client.lock(name);
        assertSame(error, assertThrows(IOException.class, () -> request.once("v1", lock -> {
            throw error;
        })));
        assertThrows(AssertionError.class, () -> request.record(lock -> fail("the work fails")));
        assertEquals(List.of(RunState.FAILED, RunState.FAILED), states(world.client.history(name)));
        assertEquals("invalid_request", assertThrows(RefusedException.class, () -> request.once("", HeldLock::check)).code());
    }

    private static void interruptedWork(World world, String name) throws Exception {
        LockRequest request = world.client.lock(name);
        assertThrows(InterruptedException.class, () -> request.once("v1", lock -> { Thread.currentThread().interrupt(); }));
        assertThrows(IllegalStateException.class, () -> request.once("v1", lock -> {
            throw new IllegalStateException(new InterruptedException());
        }));
        assertThrows(IOException.class, () -> request.once("v1", lock -> {
            Thread.currentThread().interrupt();
            throw new IOException();
        }));
        assertTrue(Thread.interrupted());
        eventually("the lock is free", () -> world.client.holders(name).isEmpty());
        assertEquals(Collections.nCopies(3, RunState.UNFINISHED), states(world.client.history(name)));
    }

    private static List<RunState> states(History history) {
        return history.holds().stream().map(History.Hold::state).toList();
    }

    private static void pool(World world, String name) throws Exception {
        List<String> pool = List.of(name + "/2", name + "/1", name + "/0");
        world.hold.on(pool.get(0));
        try (var first = world.client.lockOneOf(pool).acquire(); var second = world.client.lockOneOf(pool).acquire()) {
            assertEquals(pool.subList(1, 3), List.of(first.name(), second.name()));
            assertEquals(Map.of(first.name(), first.token()), first.tokens());
            assertThrows(LockHeldException.class, () -> world.client.lockOneOf(pool).timeout(ZERO).acquire());
            var waiter = new FutureTask<>(() -> world.client.lockOneOf(pool).acquire());
            startWaiter(world, waiter);
            world.free.on(pool.get(0));
            try (var third = waiter.get(TEST_TIMEOUT, TimeUnit.MILLISECONDS)) {
                assertEquals(pool.get(0), third.name());
            }
        }
        assertThrows(IllegalArgumentException.class, () -> world.client.lockOneOf(pool).shared());
        assertThrows(IllegalArgumentException.class, () -> world.client.lockOneOf(pool).lead(lock -> 0));
        assertThrows(IllegalArgumentException.class, () -> world.client.lockOneOf(List.of()));
    }

    /** One thread acquires locks and passes them on, as a dispatcher or the reused thread of a pool does. */
    private static void dispatcher(World world, String name) throws Exception {
        for (LockRequest request : List.of(world.client.lock(name), world.client.lockOneOf(List.of(name)))) {
            HeldLock passedOn = request.acquire();
            var worker = new FutureTask<>(() -> {
                eventually("the dispatcher waits", world.client.cluster.nodes.get(0)::hasWaits);
                passedOn.close();
                return null;
            });
            new Thread(worker).start();
            request.acquire().close();
            worker.get();
        }
    }

    /** A thread holds the whole pool. It may wait, because another thread can close one of the locks. */
    private static void ownPool(World world, String name) throws Exception {
        // Which lease the client looks at first is left to chance.
        for (int round = 0; round < 8; round++) {
            List<String> pool = List.of(name + "/bound" + round, name + "/closable" + round);
            world.client.lock(pool.get(0)).call(() -> {
                try (var closable = world.client.lock(pool.get(1)).acquire()) {
                    var refused = assertThrows(LockHeldException.class,
                            () -> world.client.lockOneOf(pool).timeout(ofMillis(20)).acquire());
                    assertNotEquals("already_held", refused.code());
                    return closable.name();
                }
            });
        }
    }

    /** Starts a thread that waits for the lock. Returns when that thread has found the lock held. */
    private static Thread startWaiter(World world, FutureTask<?> waiter) throws Exception {
        Thread thread = new Thread(waiter);
        thread.start();
        eventually("it waits", () -> world.client.cluster.nodes.get(0).hasWaits());
        return thread;
    }

    private static void interrupt(World world, String name) throws Exception {
        world.hold.on(name);
        var waiter = new FutureTask<>(() -> assertThrows(InterruptedException.class, world.client.lock(name)::acquire));
        startWaiter(world, waiter).interrupt();
        waiter.get(TEST_TIMEOUT, TimeUnit.MILLISECONDS);
        world.free.on(name);
        eventually("nobody holds it", () -> world.client.holders(name).isEmpty());
    }

    @Test
    void lose_is_visible_at_once_and_needs_a_lock_of_the_program() throws Exception {
        try (var fake = new FakeCluster()) {
            PalisadeClient client = fake.client();
            for (int round = 0; round < 20; round++) {
                HeldLock lock = client.lock("a").acquire();
                assertThrows(IllegalStateException.class, () -> fake.hold("a"));
                assertThrows(IllegalStateException.class, () -> fake.free("a"));
                fake.lose("a");
                assertFalse(lock.isHeld() || fake.isHeld("a"));
            }
            fake.hold("a");
            assertThrows(IllegalStateException.class, () -> fake.lose("a"));
        }
    }

    @Test
    void start_explains_a_missing_program_and_a_failed_start(@TempDir Path folder) throws Exception {
        Path program = folder.resolve("palisaded");
        assertTrue(assertThrows(IOException.class, () -> TestNode.start(program.toString())).getMessage()
                .contains("PALISADED"));
        Files.writeString(program, "#!/bin/sh\necho no space left >&2\n").toFile().setExecutable(true);
        assertTrue(assertThrows(IOException.class, () -> TestNode.start(program.toString())).getMessage()
                .contains("no space"));
    }

    @Test
    void close_stops_the_node_and_deletes_its_data() throws Exception {
        List<ProcessHandle> before = ProcessHandle.current().children().toList();
        TestNode own = TestNode.start();
        ProcessHandle process =
                ProcessHandle.current().children().filter(child -> !before.contains(child)).findAny().orElseThrow();
        String[] arguments = process.info().arguments().orElseThrow();
        Path data = Path.of(arguments[arguments.length - 1]);
        assertTrue(Files.exists(data));
        own.close();
        assertFalse(process.isAlive() || Files.exists(data));
        assertThrows(IOException.class, () -> TestCluster.get(own.endpoint() + "/healthz"));
    }
}
