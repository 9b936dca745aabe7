package palisade.client;

import static palisade.client.BootClock.now;

import java.io.IOException;
import java.net.InetAddress;
import java.net.UnknownHostException;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Executor;
import java.util.concurrent.TimeUnit;
import java.util.stream.Stream;

/** Resolves the host names of nodes and proxies, and keeps their last addresses for the time when DNS fails. */
final class HostNames {
    /** The shortest time from the beginning of one lookup of a name to the next, in milliseconds. */
    private static final long LOOKUP_INTERVAL = 1_000;
    /** Until a lookup is this old, callers prefer its result to the last addresses. */
    private static final long PATIENCE = 100;

    /** Finds the addresses of a host. It may block. */
    interface Resolver {
        InetAddress[] lookUp(String host) throws UnknownHostException;
    }

    /** Tests replace it. */
    volatile Resolver resolver = InetAddress::getAllByName;

    private final Map<String, Name> names = new HashMap<>();
    private final Map<String, Name> proxies = new ConcurrentHashMap<>();
    private final Executor threads;

    HostNames(List<Node> nodes, Executor threads) {
        this.threads = threads;
        nodes.forEach(node -> names.put(node.host, new Name(node.host)));
    }

    /** Returns at least one address of a node's host, the most promising first, within {@code limit} milliseconds. */
    List<InetAddress> resolve(String host, long limit) throws IOException, InterruptedException {
        // Look up the other hosts too. The client may first need them when DNS has already failed.
        names.values().forEach(Name::beginLookupIfDue);
        return names.get(host).addresses(limit);
    }

    /** The same for a proxy. */
    List<InetAddress> resolveProxy(String host, long limit) throws IOException, InterruptedException {
        Name name = proxies.computeIfAbsent(host, Name::new);
        name.beginLookupIfDue();
        return name.addresses(limit);
    }

    /** Records that a request to this address has failed. */
    void recordFailure(String host, InetAddress address) {
        Stream.of(names.get(host), proxies.get(host)).filter(Objects::nonNull).forEach(name -> name.recordFailure(address));
    }

    /** One host. It has at most one lookup at a time, which runs in another thread because it may hang. */
    private final class Name {
        private final String host;
        /** The result of the last lookup that succeeded, and the error of the last one that failed. */
        private volatile List<InetAddress> addresses = List.of();
        private volatile UnknownHostException failure;
        /** The index of the address to try first. */
        private int first;
        /** When the newest lookup began. The latch opens when that lookup ends. */
        private volatile long beganAt = now() - LOOKUP_INTERVAL;
        private volatile CountDownLatch done = new CountDownLatch(0);

        Name(String host) {
            this.host = host;
        }

        synchronized void beginLookupIfDue() {
            if (done.getCount() == 0 && now() - beganAt >= LOOKUP_INTERVAL) {
                CountDownLatch latch = new CountDownLatch(1);
                threads.execute(() -> lookUp(latch));
                beganAt = now();
                done = latch;
            }
        }

        private void lookUp(CountDownLatch latch) {
            try {
                addresses = List.of(resolver.lookUp(host));
            } catch (UnknownHostException error) {
                failure = error;
            } finally {
                latch.countDown();
            }
        }

        synchronized void recordFailure(InetAddress address) {
            List<InetAddress> known = addresses;
            if (!known.isEmpty() && first % known.size() == known.indexOf(address)) {
                first = (first + 1) % known.size();
            }
        }

        private synchronized List<InetAddress> ordered() {
            List<InetAddress> all = new ArrayList<>(addresses);
            Collections.rotate(all, -first);
            return all;
        }

        List<InetAddress> addresses(long limit) throws IOException, InterruptedException {
            long patience = addresses.isEmpty() ? Math.max(limit, 1) : Math.min(beganAt + PATIENCE - now(), limit / 2);
            boolean hasEnded = done.await(patience, TimeUnit.MILLISECONDS);
            if (addresses.isEmpty()) {
                throw new IOException(hasEnded ? "unknown host" : "the host's address is not found in time", failure);
            }
            return ordered();
        }
    }
}
