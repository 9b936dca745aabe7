import com.google.gson.Gson;
import com.google.gson.annotations.SerializedName;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.Executors;
import java.util.concurrent.atomic.AtomicInteger;

/** Responds to the requests of the benchmark: see ../README.md. */
abstract class Driver {
    record Request(long id, String f, String endpoints, String kind, List<String> names, int count, long ms,
            @SerializedName("hold_ms") long holdMs) {
        void expect(int found) {
            if (found != count) {
                throw new IllegalStateException("a read has found " + found + " instead of " + count);
            }
        }
    }

    interface Step {
        void run() throws Exception;
    }

    abstract void open(String endpoints) throws Exception;

    /** Returns the cycle of one thread, which runs {@code hold} while it has its lock. */
    abstract Step cycle(Request request, String name, Step hold);

    void fill(List<String> names) throws Exception {
        throw new UnsupportedOperationException("fill");
    }

    /** Ends the process at the end of the input, whatever threads the library has. */
    final void serve() {
        Gson json = new Gson();
        try {
            for (String line; (line = IO.readln()) != null;) {
                Request request = json.fromJson(line, Request.class);
                Map<String, Integer> result = Map.of();
                switch (request.f) {
                    case "open" -> open(request.endpoints);
                    case "fill" -> fill(request.names);
                    case "cycles" -> result = runCycles(request);
                    default -> throw new IllegalArgumentException("unknown f: " + request.f);
                }
                IO.println(json.toJson(Map.of("id", request.id, "ok", result)));
            }
        } catch (Exception error) {
            error.printStackTrace();
            System.exit(1);
        }
        System.exit(0);
    }

    private Map<String, Integer> runCycles(Request request) throws Exception {
        AtomicInteger holders = new AtomicInteger();
        AtomicInteger mostHolders = new AtomicInteger();
        Step hold = () -> {
            mostHolders.accumulateAndGet(holders.incrementAndGet(), Math::max);
            if (request.holdMs > 0) {
                Thread.sleep(request.holdMs);
            }
            holders.decrementAndGet();
        };
        long until = System.nanoTime() + request.ms * 1_000_000;
        List<Callable<Integer>> loops = new ArrayList<>();
        for (String name : request.names) {
            Step cycle = cycle(request, name, hold);
            loops.add(() -> {
                int count = 0;
                do {
                    cycle.run();
                    count++;
                } while (System.nanoTime() < until);
                return count;
            });
        }
        int cycles = 0;
        try (var threads = Executors.newCachedThreadPool()) {
            for (var loop : threads.invokeAll(loops)) {
                cycles += loop.get();
            }
        }
        return Map.of("cycles", cycles, "most_holders", mostHolders.get());
    }
}
