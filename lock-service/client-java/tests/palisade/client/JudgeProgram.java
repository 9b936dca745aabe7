package palisade.client;

import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Queue;
import java.util.Set;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.atomic.LongAdder;
import java.util.function.Consumer;
import java.util.function.LongConsumer;
import java.util.stream.LongStream;
import palisade.client.testing.FakeCluster;

/**
 * The program through which the judge tests this client. The judge compares the clients of all languages.
 *
 * <p>The program reads requests as lines of JSON from standard input, and writes the answers to standard output.
 * {@code PLANTED_BUG} turns on a deliberate bug, to show that the judge finds it.
 */
final class JudgeProgram {
    private static final String BUG = System.getenv().getOrDefault("PLANTED_BUG", "");

    private PalisadeClient client;
    private FakeCluster fake;
    private final List<Object> observations = new CopyOnWriteArrayList<>();
    private HeldLock lock;
    private Thread taking;
    private final Election election = new Election();
    /** The locks that {@link #takeMany} has acquired. */
    private final Queue<HeldLock> kept = new ConcurrentLinkedQueue<>();

    private JudgeProgram() {}

    public static void main(String[] arguments) throws IOException, InterruptedException {
        JudgeProgram program = new JudgeProgram();
        List<Thread> measurements = new ArrayList<>();
        BufferedReader requests = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line = requests.readLine(); line != null; line = requests.readLine()) {
            Map<String, Object> request = Json.object(Json.read(line));
            switch (String.valueOf(request.get("f"))) {
                case "lock" -> program.lockInBackground(request);
                case "tasks", "take", "give_back", "once" -> measurements.add(start(() -> program.answer(request)));
                case "set_value", "watch", "nested" -> start(() -> program.answer(request));
                default -> program.answer(request);
            }
        }
        for (Thread measurement : measurements) {
            measurement.join();
        }
        if (program.lock != null && program.lock.isHeld()) {
            program.lock.close();
        }
        if (program.client != null) {
            program.client.close();
        }
    }

    private synchronized void lockInBackground(Map<String, Object> request) {
        taking = new Thread(() -> answer(request));
        taking.setDaemon(true);
        taking.start();
    }

    private void answer(Map<String, Object> request) {
        try {
            print(Map.of("id", request.get("id"), "ok", execute(request)));
        } catch (Exception error) {
            String cause = error instanceof LockLostException loss ? loss.lossCause().map(it -> word(it)).orElse("") : "";
            print(Map.of("id", request.get("id"), "error", kind(error), "message", error.toString(), "loss_cause", cause));
        }
    }

    private static String kind(Throwable error) {
        // A subclass comes before its superclass.
        var kinds = List.of(Map.entry(LockHeldException.class, "held"), Map.entry(LockLostException.class, "lost"),
                Map.entry(UnavailableException.class, "unavailable"), Map.entry(RunFailedException.class, "run_failed"),
                Map.entry(WorkFailed.class, "work"), Map.entry(JobException.class, "work"),
                Map.entry(RefusedException.class, "refused"), Map.entry(InterruptedException.class, "cancelled"));
        return kinds.stream().filter(it -> it.getKey().isInstance(error)).map(Map.Entry::getValue).findFirst().orElse("usage");
    }

    private void setCommonOptions(PalisadeClient.Builder options, Map<String, Object> request) {
        if (request.get("request_timeout_ms") != null) {
            options.timeout(Duration.ofMillis(Json.number(request, "request_timeout_ms")));
        }
        if (request.containsKey("observe")) {
            options.observer(seen -> {
                observations.add(Map.of("kind", word(seen.kind()), "locks", seen.locks(),
                        "token", seen.token(), "ms", seen.duration().toMillis(),
                        "error", seen.error() == null ? "" : kind(seen.error())));
                if (request.containsKey("callbacks_fail")) {
                    throw new IllegalStateException("broken observer");
                }
            });
        }
    }

    private static PalisadeClient.Builder builder(Map<String, Object> request) {
        String endpoints = Json.text(request, "endpoints");
        var options = endpoints == null ? PalisadeClient.builder() : PalisadeClient.builder(endpoints);
        if (request.get("ca") != null) {
            options.ca(Path.of(Json.text(request, "ca")));
        }
        if (request.get("token_file") != null) {
            options.tokenFile(Path.of(Json.text(request, "token_file")));
        }
        return options.headers(textsByName(request.get("headers"))).proxy(Json.text(request, "proxy"));
    }

    private static Map<String, Object> settings(Map<String, Object> request) {
        Settings settings = Settings.of(builder(request), textsByName(request.get("variables")));
        Map<String, Object> answer = new HashMap<>();
        answer.put("endpoints", settings.nodes().stream().map(node -> node.url).toList());
        answer.put("token", new Credentials(settings.token(), settings.tokenFile()).token());
        if (settings.ca() != null) {
            Tls.contexts(builder(request), settings, new Threads());
            answer.put("certificates", Trust.read("ca", settings.ca(), null).size());
        }
        return answer;
    }

    private Map<String, Object> watch(Map<String, Object> request) throws InterruptedException {
        String name = Json.text(request, "name");
        List<Object> events = new ArrayList<>();
        try (Watch watch = name != null ? client.watch(name) : client.watchPrefix(Json.text(request, "prefix"))) {
            if (request.containsKey("after")) {
                watch.after(Json.text(request, "after"));
            }
            while (events.size() < Json.number(request, "count")) {
                Event event = watch.next();
                events.add(Map.of("type", event.type(), "lock", event.lock(), "owner", String.valueOf(event.owner()),
                        "token", event.token(), "position", event.position()));
            }
        }
        return Map.of("events", events);
    }

    private Map<String, Object> execute(Map<String, Object> request) throws Exception {
        switch (String.valueOf(request.get("f"))) {
            case "open" -> {
                if (request.containsKey("fake")) {
                    fake = new FakeCluster();
                    client = fake.client(options -> setCommonOptions(options, request));
                    return Map.of();
                }
                var options = builder(request);
                if (request.get("certificate") != null) {
                    options.certificate(Path.of(Json.text(request, "certificate")));
                }
                if (request.get("key") != null) {
                    options.key(Path.of(Json.text(request, "key")));
                }
                options.pathPrefix(Json.text(request, "path_prefix"));
                setCommonOptions(options, request);
                client = new BuggyClient(options);
                return Map.of();
            }
            case "settings" -> {
                return settings(request);
            }
            case "lock" -> {
                return lock(request);
            }
            case "nested" -> {
                LockRequest inner = withOptions(client.lock(Json.text(request, "inner")), request);
                return withOptions(client.lock(Json.text(request, "name")), request).call(() -> inner.call(Map::of));
            }
            case "fake" -> {
                Map.<String, Consumer<String>>of("hold", fake::hold, "free", fake::free, "lose", fake::lose)
                        .get(Json.text(request, "step")).accept(Json.text(request, "name"));
                return Map.of();
            }
            case "observations" -> {
                return Map.of("all", observations);
            }
            case "watch" -> {
                return watch(request);
            }
            case "once" -> {
                return once(request);
            }
            case "history" -> {
                return history(Json.text(request, "name"), Json.text(request, "run"));
            }
            case "lead" -> {
                LockRequest wanted = withOptions(client.lock(Json.text(request, "name")), request);
                taking = start(() -> election.lead(wanted, request));
                return Map.of();
            }
            case "election" -> {
                return election.state();
            }
            case "end_work" -> {
                election.endings.add(Json.text(request, "how"));
                return Map.of();
            }
            case "fail_loss_callback" -> {
                election.lossCallback.completeExceptionally(new IllegalStateException("broken loss callback"));
                return Map.of();
            }
            case "close" -> {
                client.close();
                return Map.of();
            }
            case "check" -> {
                return Map.of("token", request.containsKey("name") ? held().tokens().get(Json.text(request, "name")) : held().token());
            }
            case "set_value" -> {
                held().setValue(Json.text(request, "value"));
                return Map.of();
            }
            case "fence" -> {
                Fence verdict = client.fence(Json.text(request, "name"), Json.number(request, "token"));
                return Map.of("verdict", word(verdict));
            }
            case "holders" -> {
                List<Holder> all = client.holders(Json.text(request, "name"));
                return Map.of("tokens", all.stream().map(Holder::token).toList(), "owners", all.stream().map(Holder::owner).toList(),
                        "values", all.stream().map(Holder::value).toList(), "modes", all.stream().map(Holder::mode).toList());
            }
            case "count_held" -> {
                return Map.of("held", kept.stream().filter(HeldLock::isHeld).count());
            }
            case "unlock" -> {
                held().close();
                return Map.of();
            }
            case "cancel" -> {
                synchronized (this) {
                    if (taking != null) {
                        taking.interrupt();
                    }
                }
                return Map.of();
            }
            case "tasks" -> {
                return tasks(request);
            }
            case "take" -> {
                return takeMany(request);
            }
            case "give_back" -> {
                return giveBack();
            }
            default -> throw new IllegalArgumentException("unknown request " + request.get("f"));
        }
    }

    private Map<String, Object> lock(Map<String, Object> request) throws InterruptedException {
        synchronized (this) {
            if (lock != null && lock.isHeld()) {
                throw new IllegalStateException("there is a lock already");
            }
        }
        CompletableFuture<Long> token = new CompletableFuture<>();
        LockRequest wanted = request.get("one_of") != null
                ? client.lockOneOf(texts(request.get("one_of"))) : client.lock(Json.text(request, "name"));
        wanted.onLost(loss -> print(Map.of("event", "lost", "token", token.join(), "message", loss.getMessage())));
        setMode(wanted, request);
        texts(request.get("and")).forEach(name -> setMode(wanted.and(name), request));
        if (request.get("traceparent") != null) {
            wanted.traceparent(Json.text(request, "traceparent"));
        }
        if (request.get("value") != null) {
            wanted.value(Json.text(request, "value"));
        }
        HeldLock taken = withOptions(wanted, request).acquire();
        set(taken);
        token.complete(taken.tokens().values().iterator().next());
        return Map.of("token", token.join());
    }

    /** Sets the mode of the lock that was named last. */
    private static void setMode(LockRequest wanted, Map<String, Object> request) {
        if (request.containsKey("shared")) {
            wanted.shared();
        } else if (request.containsKey("limit")) {
            wanted.permits((int) Json.number(request, "permits"), (int) Json.number(request, "limit"));
        }
    }

    private static LockRequest withOptions(LockRequest wanted, Map<String, Object> request) {
        wanted.metadata(textsByName(request.get("metadata")));
        if (request.get("owner") != null) {
            wanted.owner(Json.text(request, "owner"));
        }
        if (request.get("minimum_hold_ms") != null) {
            wanted.minimumHold(Duration.ofMillis(Json.number(request, "minimum_hold_ms")));
        }
        if (request.get("maximum_hold_ms") != null) {
            wanted.maximumHold(Duration.ofMillis(Json.number(request, "maximum_hold_ms")));
        }
        if (request.get("ttl_ms") != null) {
            long ttl = Json.number(request, "ttl_ms");
            // Very short TTLs need a stop time below the default.
            wanted.ttl(Duration.ofMillis(ttl)).stopTime(Duration.ofMillis(Math.min(ttl / 8, 1_000)));
        }
        if (request.get("timeout_ms") != null) {
            wanted.timeout(Duration.ofMillis(Json.number(request, "timeout_ms")));
        }
        return wanted;
    }

    private static final class WorkFailed extends RuntimeException {
        private static final long serialVersionUID = 1;

        WorkFailed(Throwable cause) {
            super("the work has failed", cause);
        }
    }

    /** A call of {@code lead} whose work runs until the test ends it, even after a loss. */
    private final class Election {
        final BlockingQueue<String> endings = new LinkedBlockingQueue<>();
        final CompletableFuture<Void> lossCallback = new CompletableFuture<>();
        private final LongAdder terms = new LongAdder();
        private final List<Object> leaders = new CopyOnWriteArrayList<>();
        private volatile HeldLock leadership;
        private volatile String end = "";

        void lead(LockRequest wanted, Map<String, Object> request) {
            if (request.containsKey("follows")) {
                wanted.onLeader(leader -> {
                    leaders.add(leader == null ? null : Map.of("value", String.valueOf(leader.value()), "token", leader.token()));
                    if (request.containsKey("callbacks_fail")) {
                        throw new IllegalStateException("broken leader callback");
                    }
                });
            }
            if (request.containsKey("loss_callback_blocks")) {
                wanted.onLost(loss -> lossCallback.join());
            }
            try {
                end = wanted.lead(this::work);
            } catch (InterruptedException | ExecutionException | RuntimeException error) {
                end = kind(error);
            }
        }

        private String work(HeldLock lock) throws ExecutionException {
            leadership = lock;
            terms.increment();
            try {
                return switch (endings.take()) {
                    // The interrupt of a pool's thread is not a cancellation by the caller.
                    case "fails" -> throw new WorkFailed(new ExecutionException(new InterruptedException()));
                    case "wraps" -> CompletableFuture.supplyAsync(lock::token).<String>handle((token, loss) -> {
                        throw new IllegalStateException("a task has failed", loss);
                    }).get();
                    case "loses_other" -> {
                        HeldLock other = client.lock("other").acquire();
                        other.close();
                        yield other.check().toString();
                    }
                    default -> "returned";
                };
            } catch (InterruptedException error) {
                throw new WorkFailed(error);
            }
        }

        Map<String, Object> state() {
            boolean isLeader = leadership != null && leadership.isHeld();
            return Map.of("terms", terms.sum(), "is_leader", isLeader, "leaders", leaders, "end", end);
        }
    }

    private Map<String, Object> once(Map<String, Object> request) throws InterruptedException {
        LockRequest wanted = withOptions(client.lock(Json.text(request, "name")), request);
        if (request.get("max_attempts") != null) {
            wanted.maxAttempts((int) Json.number(request, "max_attempts"));
        }
        if (Boolean.TRUE.equals(request.get("retry_failed"))) {
            wanted.retryFailed();
        }
        if (request.get("next_due_unix_ms") != null) {
            wanted.nextDue(Instant.ofEpochMilli(Json.number(request, "next_due_unix_ms")));
        }
        Map<String, Object> answer = new HashMap<>();
        Job<InterruptedException> job = held -> {
            while (request.containsKey("awaits_loss") && held.isHeld()) {
                Thread.sleep(10);
            }
            if (request.containsKey("releases")) {
                held.close();
            }
            if (Boolean.TRUE.equals(request.get("fails"))) {
                String message = Json.text(request, "message");
                throw message != null ? new JobException(message) : new WorkFailed(null);
            }
            if (Boolean.TRUE.equals(request.get("stops"))) {
                Thread.currentThread().interrupt();
            }
            answer.put("attempt", held.attempt() == null ? null : held.attempt().number());
            answer.put("previous", held.attempt() == null ? null : word(held.attempt().previous()));
        };
        String run = Json.text(request, "run");
        if (run == null) {
            wanted.record(job);
        }
        answer.put("ran", run == null || wanted.once(run, job));
        return answer;
    }

    private Map<String, Object> history(String name, String run) throws InterruptedException {
        History history = run == null ? client.history(name) : client.history(name, run);
        Map<String, Object> answer = new HashMap<>();
        answer.put("holds", history.holds().stream().map(JudgeProgram::fields).toList());
        answer.put("last_success", history.lastSuccess() == null ? null : fields(history.lastSuccess()));
        if (history.run() != null) {
            History.Run last = history.run();
            answer.put("run", Map.of("state", word(last.state()), "attempts", last.attempts(), "token", last.token()));
        }
        return answer;
    }

    /** Returns a hold with the fields of the HTTP API. */
    private static Map<String, Object> fields(History.Hold hold) {
        Map<String, Object> fields = new HashMap<>(Map.of("token", hold.token(), "attempt", hold.attempt(),
                "began_unix_ms", hold.began().toEpochMilli(), "duration_ms", hold.duration().toMillis()));
        fields.put("ended_unix_ms", hold.ended() == null ? null : hold.ended().toEpochMilli());
        fields.put("owner", hold.owner());
        fields.put("run", hold.run());
        fields.put("end", hold.end());
        fields.put("message", hold.message());
        fields.put("result", hold.state() == (hold.end() == null ? RunState.RUNNING : RunState.UNFINISHED) ? null : word(hold.state()));
        return fields;
    }

    private static String word(Enum<?> value) {
        return value == null ? null : value.name().toLowerCase(Locale.ROOT);
    }

    private static Map<String, String> textsByName(Object object) {
        Map<String, String> texts = new HashMap<>();
        Json.object(object).forEach((name, value) -> texts.put(name, (String) value));
        return texts;
    }

    private static List<String> texts(Object array) {
        return array instanceof List<?> list ? list.stream().map(String.class::cast).toList() : List.of();
    }

    /**
     * Each thread acquires and releases a lock in a loop. With fewer locks than threads, threads compete for a lock.
     */
    private Map<String, Object> tasks(Map<String, Object> request) throws InterruptedException {
        long workers = Json.number(request, "workers");
        long locks = Json.number(request, "locks");
        long until = BootClock.now() + Json.number(request, "ms");
        boolean isShared = locks < workers;
        Tally tally = new Tally();
        runInParallel(workers, worker -> {
            String name = Json.text(request, "prefix") + worker % locks;
            while (BootClock.now() < until) {
                HeldLock[] taken = new HeldLock[1];
                if (tally.call(isShared, () -> taken[0] = client.lock(name).acquire())) {
                    tally.grant(name);
                    tally.call(false, taken[0]::close);
                }
            }
        });
        return tally.answer(isShared);
    }

    /** Acquires locks and keeps them until {@link #giveBack}. */
    private Map<String, Object> takeMany(Map<String, Object> request) throws InterruptedException {
        Duration ttl = Duration.ofMillis(Json.number(request, "ttl_ms"));
        Tally tally = new Tally();
        runInParallel(Json.number(request, "count"), number -> {
            LockRequest wanted = client.lock(Json.text(request, "prefix") + number).ttl(ttl);
            texts(request.get("and")).forEach(wanted::and);
            if (request.get("timeout_ms") != null) {
                wanted.timeout(Duration.ofMillis(Json.number(request, "timeout_ms")));
            }
            tally.call(false, () -> kept.add(wanted.acquire()));
        });
        return tally.answer(false);
    }

    /** Releases all locks of {@link #takeMany} at the same time. */
    private Map<String, Object> giveBack() throws InterruptedException {
        Tally tally = new Tally();
        runInParallel(kept.size(), number -> tally.call(false, kept.remove()::close));
        return tally.answer(false);
    }

    private static Thread start(Runnable work) {
        Thread thread = new Thread(work);
        thread.setDaemon(true);
        thread.start();
        return thread;
    }

    /** Runs {@code work} in one thread for each number from 0 to {@code count - 1}, and waits for all threads. */
    private static void runInParallel(long count, LongConsumer work) throws InterruptedException {
        for (Thread thread : LongStream.range(0, count).mapToObj(number -> start(() -> work.accept(number))).toList()) {
            thread.join();
        }
    }

    /** Counts the calls of many threads that use one client. */
    private static final class Tally {
        interface Work {
            void run() throws Exception;
        }

        private long calls;
        private long errors;
        private long longest;
        private long longestGap;
        private final Set<String> messages = new LinkedHashSet<>();
        private final Map<String, Long> granted = new HashMap<>();

        /**
         * Runs one acquire or release. A wait for another holder is not timed, because it says nothing about the
         * client.
         */
        boolean call(boolean isWait, Work work) {
            long begin = BootClock.now();
            String error = null;
            try {
                work.run();
            } catch (Exception failure) {
                error = failure.toString();
            }
            long took = BootClock.now() - begin;
            synchronized (this) {
                calls++;
                longest = isWait ? longest : Math.max(longest, took);
                if (error != null) {
                    errors++;
                    if (messages.size() < 5) {
                        messages.add(error);
                    }
                }
            }
            return error == null;
        }

        /** Measures the time since the previous grant of this lock. */
        synchronized void grant(String name) {
            long now = BootClock.now();
            longestGap = Math.max(longestGap, now - granted.getOrDefault(name, now));
            granted.put(name, now);
        }

        synchronized Map<String, Object> answer(boolean hasGaps) {
            Map<String, Object> answer = new HashMap<>(Map.of(
                    "calls", calls, "errors", errors, "longest_ms", longest, "messages", List.copyOf(messages)));
            if (hasGaps) {
                answer.put("longest_gap_ms", longestGap);
            }
            return answer;
        }
    }

    private synchronized HeldLock held() {
        if (lock == null) {
            throw new IllegalStateException("there is no lock");
        }
        return lock;
    }

    private synchronized void set(HeldLock taken) {
        lock = taken;
        taking = null;
    }

    private static void print(Map<String, Object> line) {
        synchronized (System.out) {
            System.out.println(Json.write(line));
            System.out.flush();
        }
    }

    /** The client, with the planted bug if there is one. */
    private static final class BuggyClient extends PalisadeClient {
        BuggyClient(Builder options) {
            super(options);
        }

        @Override
        Call call(String path, Map<String, Object> body) {
            return !BUG.equals("believes-any-answer") ? super.call(path, body) : new Call(cluster, path, body) {
                @Override
                boolean isAnsweredBy(Map<String, Object> reply) {
                    return true;
                }
            };
        }

        @Override
        Lease newLease(LockRequest request) {
            return BUG.isEmpty() ? super.newLease(request) : new BuggyLease(cluster, request);
        }
    }

    private static final class BuggyLease extends Lease {
        private final Cluster cluster;
        private long believedUntil;

        BuggyLease(Cluster cluster, LockRequest request) {
            super(cluster, request);
            this.cluster = cluster;
        }

        @Override
        synchronized void confirm(long sent, long ttl, long renewAfter) {
            int factor = BUG.equals("renews-too-late") ? 6 : 1;
            super.confirm(sent, factor * ttl, factor * renewAfter);
            if (BUG.equals("believes-late-answers")) {
                // The bug counts the TTL from a delayed answer. A long delay makes it likelier that a pause falls into
                // it.
                cluster.background.execute(() -> believe(ttl));
            }
        }

        @Override
        synchronized boolean isGrantIn(Object holds) {
            return BUG.equals("ignores-holds") || super.isGrantIn(holds);
        }

        private void believe(long ttl) {
            pause(ttl / 2);
            synchronized (this) {
                believedUntil = BootClock.now() + ttl;
            }
        }

        @Override
        synchronized long check() {
            long left = believedUntil - BootClock.now();
            return left > 0 ? left : super.check();
        }

        @Override
        void free() {
            if (isHeld || !BUG.equals("forgets-to-cancel")) {
                super.free();
                return;
            }
            cluster.forget(this);
            cluster.background.execute(this::renewForgotten);
        }

        private void renewForgotten() {
            while (true) {
                try {
                    new Call(cluster, "/v1/renew", Map.of("lease", secret)).answer();
                } catch (RefusedException itHasEnded) {
                    return;
                } catch (UnavailableException | InterruptedException error) {
                    // The lease may still exist.
                }
                pause(300);
            }
        }

        private static void pause(long time) {
            try {
                Thread.sleep(time);
            } catch (InterruptedException nobodyDoesThis) {
                // The thread only continues earlier.
            }
        }
    }
}
