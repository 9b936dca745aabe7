package palisade.client;

import static palisade.client.BootClock.now;

import java.io.IOException;
import java.util.List;
import java.util.concurrent.ThreadLocalRandom;

/** Keeps track of which of the client's endpoints leads the cluster. Calls are faster there. */
final class LeaderSearch {
    static final String HEADER = "palisade-leader";
    /**
     * The client looks for the leader after this many responses of other nodes. So a program that takes one lock and
     * ends opens no further connections.
     */
    private static final int RESPONSES_BEFORE_SEARCH = 3;
    /** The shortest time between two searches, and the time limit of each, in milliseconds. */
    private static final long INTERVAL = 1_000;

    /** The index of the node to ask first. It is a random one until a node says that it leads. */
    volatile int preferred;
    private final Cluster cluster;
    private final List<Node> nodes;
    /** How many calls other nodes have answered since the last search. */
    private int responses;
    private long nextSearch = Long.MIN_VALUE;

    LeaderSearch(Cluster cluster) {
        this.cluster = cluster;
        nodes = cluster.nodes;
        preferred = ThreadLocalRandom.current().nextInt(nodes.size());
    }

    /** Takes the {@link #HEADER} of the response to a health check. It is null if the response has none. */
    void noteCheck(Node node, String leader) {
        if ("self".equals(leader)) {
            preferred = nodes.indexOf(node);
        }
    }

    /** The same for the response to a call. Routine calls start no search, so idle clients stay spread over the nodes. */
    void noteCall(Node node, String leader, boolean isRoutine) {
        noteCheck(node, leader);
        if (!isRoutine && leader != null && !leader.equals("self") && countResponse()) {
            try {
                nodes.stream().filter(other -> other != node).forEach(other -> cluster.background.execute(() -> ask(other)));
            } catch (OutOfMemoryError noThread) {
                // The caller must still get its answer.
            }
        }
    }

    /** Returns whether to look for the leader now. */
    private synchronized boolean countResponse() {
        responses = Math.min(responses + 1, RESPONSES_BEFORE_SEARCH);
        if (responses < RESPONSES_BEFORE_SEARCH || now() < nextSearch) {
            return false;
        }
        responses = 0;
        nextSearch = now() + INTERVAL;
        return true;
    }

    private void ask(Node node) {
        try {
            if (!cluster.isClosed) {
                noteCheck(node, cluster.transport.send(node, Transport.HEALTH_CHECK, INTERVAL).leader());
            }
        } catch (IOException | InterruptedException | OutOfMemoryError ignored) {
            // Calls find out for themselves which nodes work.
        }
    }
}
