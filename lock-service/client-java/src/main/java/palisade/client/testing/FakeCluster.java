package palisade.client.testing;

import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.function.Consumer;
import palisade.client.Internals;
import palisade.client.PalisadeClient;

/**
 * A cluster in memory, for unit tests. Its clients are real clients, but they use no sockets.
 *
 * <p>It imitates exclusive locks, waits, elections, values, jobs with their histories, {@code holders} and
 * {@code fence}. Its leases never expire, but a minimum hold ends in real time. It refuses shared locks, permits and
 * watches: test those with a {@link TestNode}.
 */
public final class FakeCluster implements AutoCloseable {
    private final FakeLocks locks = new FakeLocks();
    private final List<PalisadeClient> clients = new CopyOnWriteArrayList<>();

    /** Creates a cluster in which all locks are free. */
    public FakeCluster() {}

    /** Returns a new client of this cluster. */
    public PalisadeClient client() {
        return client(builder -> {});
    }

    /** Returns a new client with options, such as {@code builder -> builder.observer(seen::add)}. */
    public PalisadeClient client(Consumer<PalisadeClient.Builder> options) {
        PalisadeClient.Builder builder = PalisadeClient.builder("http://fake.invalid").httpClient(new FakeHttpClient(locks));
        options.accept(builder);
        PalisadeClient client = builder.build();
        clients.add(client);
        return client;
    }

    /**
     * Lets somebody else hold the lock, until {@link #free}.
     *
     * @throws IllegalStateException if the lock is held already, or its minimum hold is not over
     */
    public void hold(String name) {
        locks.hold(name);
    }

    /**
     * Releases a lock of {@link #hold}. The first waiter gets it.
     *
     * @throws IllegalStateException if {@link #hold} has not taken the lock
     */
    public void free(String name) {
        locks.free(name);
    }

    /**
     * Takes the lock away from the program, with all locks that were acquired together with it. When this method
     * returns, the program's {@code HeldLock} is lost.
     *
     * @throws IllegalStateException if no client of this cluster holds the lock
     */
    public void lose(String name) {
        String lease = locks.takeAway(name);
        for (PalisadeClient client : clients) {
            Internals.renewNow(client, lease);
        }
    }

    /** Whether anybody holds the lock: the program, or somebody else. */
    public boolean isHeld(String name) {
        return locks.isHeld(name);
    }

    /** Closes all clients of this cluster. */
    @Override
    public void close() {
        clients.forEach(PalisadeClient::close);
    }
}
