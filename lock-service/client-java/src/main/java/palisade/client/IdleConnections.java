package palisade.client;

import static palisade.client.BootClock.now;

import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Deque;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Future;
import java.util.function.Supplier;
import javax.net.ssl.SSLContext;
import palisade.client.Routes.Route;

/** The connections of one client that wait for their next request. All times are in milliseconds. */
final class IdleConnections {
    private static final long SWEEP_INTERVAL = 1_000;

    private record Idle(Connection connection, long since) {}

    /** After this time, an idle connection is closed, because programs forget to close clients. */
    volatile long maxIdleTime = 30_000;
    private final Threads threads;
    private final Supplier<SSLContext> tls;
    /** The most recently used connection comes last. */
    private final Map<Route, Deque<Idle>> idle = new HashMap<>();
    /** The next sweep, or null if none is planned. */
    private Future<?> sweep;
    private boolean isClosed;

    IdleConnections(Threads threads, Supplier<SSLContext> tls) {
        this.threads = threads;
        this.tls = tls;
    }

    /** Returns a connection that looks usable and was verified with today's CAs, or null. */
    Connection take(Route route) {
        for (Idle next = takeNewest(route); next != null; next = takeNewest(route)) {
            Connection connection = next.connection;
            if ((connection.tls == null || connection.tls == tls.get()) && !connection.isStale()) {
                return connection;
            }
            connection.close();
        }
        return null;
    }

    private synchronized Idle takeNewest(Route route) {
        Deque<Idle> some = idle.get(route);
        return some == null ? null : some.pollLast();
    }

    synchronized void put(Route route, Connection connection) {
        if (isClosed) {
            connection.close();
            return;
        }
        if (sweep == null) {
            sweep = threads.after(SWEEP_INTERVAL, this::sweep);
        }
        idle.computeIfAbsent(route, _ -> new ArrayDeque<>()).addLast(new Idle(connection, now()));
    }

    /**
     * Closes the route's connections that have not been used after {@code time}. If a request from that time has failed, a
     * load balancer may have forgotten them too.
     */
    void closeUnusedSince(Route route, long time) {
        List<Connection> unused = new ArrayList<>();
        synchronized (this) {
            Deque<Idle> some = idle.getOrDefault(route, new ArrayDeque<>());
            while (!some.isEmpty() && some.getFirst().since <= time) {
                unused.add(some.removeFirst().connection);
            }
        }
        unused.forEach(Connection::close);
    }

    private void closeUnusedSince(long time) {
        List<Route> routes;
        synchronized (this) {
            routes = List.copyOf(idle.keySet());
        }
        routes.forEach(route -> closeUnusedSince(route, time));
    }

    private void sweep() {
        closeUnusedSince(now() - maxIdleTime);
        synchronized (this) {
            idle.values().removeIf(Deque::isEmpty);
            sweep = idle.isEmpty() ? null : threads.after(SWEEP_INTERVAL, this::sweep);
        }
    }

    /** Closes the idle connections, and from now on each other one when its request has ended. */
    void close() {
        synchronized (this) {
            isClosed = true;
        }
        closeUnusedSince(Long.MAX_VALUE);
    }
}
