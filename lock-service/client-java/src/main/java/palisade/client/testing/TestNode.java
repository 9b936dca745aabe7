package palisade.client.testing;

import java.io.BufferedReader;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Comparator;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.function.Consumer;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.stream.Stream;
import palisade.client.PalisadeClient;

/**
 * A real node for tests, on a free port. Start it in {@code @BeforeAll}, and close it in {@code @AfterAll}. It also
 * stops when the JVM ends.
 */
public final class TestNode implements AutoCloseable {
    private static final Pattern NODE_LINE = Pattern.compile("^\\s+n1\\s+(http://\\S+)");
    private static final long START_SECONDS = 60;
    private static final long STOP_SECONDS = 10;
    private static final int MAX_OUTPUT_LENGTH = 10_000;

    private final Path folder;
    private final Process process;
    /** Completes with the endpoint. */
    private final CompletableFuture<String> ready = new CompletableFuture<>();
    private final StringBuffer output = new StringBuffer();
    private final List<PalisadeClient> clients = new CopyOnWriteArrayList<>();

    private TestNode(Path folder, Process process) {
        this.folder = folder;
        this.process = process;
    }

    /** Runs {@code $PALISADED}, or else {@code palisaded} from the {@code PATH}, and waits until the node is ready. */
    public static TestNode start() throws IOException, InterruptedException {
        String program = System.getenv("PALISADED");
        return start(program == null || program.isEmpty() ? "palisaded" : program);
    }

    /** Like {@link #start()}, with the name or path of the program {@code palisaded}. */
    public static TestNode start(String program) throws IOException, InterruptedException {
        Path folder = Files.createTempDirectory("palisade-test-");
        ProcessBuilder command = new ProcessBuilder(program, "dev", "--nodes", "1", "--http-port", "0",
                "--stop-with-stdin", "--data", folder.toString()).redirectErrorStream(true);
        command.environment().keySet().removeIf(name -> name.startsWith("PALISADE_"));
        TestNode node;
        try {
            node = new TestNode(folder, command.start());
        } catch (IOException error) {
            Files.delete(folder);
            throw new IOException("cannot run " + program
                    + ": put palisaded on the PATH, or set PALISADED to its path", error);
        }
        Thread reader = new Thread(node::readOutput, "palisade-test-node");
        reader.setDaemon(true);
        reader.start();
        try {
            node.ready.get(START_SECONDS, TimeUnit.SECONDS);
            return node;
        } catch (ExecutionException | TimeoutException error) {
            node.close();
            String what = error instanceof TimeoutException
                    ? " was not ready after " + START_SECONDS + " s" : " did not start";
            throw new IOException(program + what + ". It printed:\n" + node.output, error.getCause());
        } catch (InterruptedException error) {
            node.close();
            throw error;
        }
    }

    /** Reads to the end, so that the node never blocks on a full pipe. */
    private void readOutput() {
        String endpoint = null;
        try (BufferedReader lines = process.inputReader()) {
            for (String line = lines.readLine(); line != null; line = lines.readLine()) {
                if (output.length() < MAX_OUTPUT_LENGTH) {
                    output.append(line).append('\n');
                }
                Matcher node = NODE_LINE.matcher(line);
                if (node.find()) {
                    endpoint = node.group(1);
                } else if (line.startsWith("ready") && endpoint != null) {
                    ready.complete(endpoint);
                }
            }
            ready.completeExceptionally(new IOException("the process has exited"));
        } catch (IOException error) {
            ready.completeExceptionally(error);
        }
    }

    /** The node's address, such as {@code http://127.0.0.1:40123}. */
    public String endpoint() {
        return ready.join();
    }

    /** Returns a new client of this node. */
    public PalisadeClient client() {
        return client(builder -> {});
    }

    /** Returns a new client with options, such as {@code builder -> builder.observer(seen::add)}. */
    public PalisadeClient client(Consumer<PalisadeClient.Builder> options) {
        PalisadeClient.Builder builder = PalisadeClient.builder(endpoint());
        options.accept(builder);
        PalisadeClient client = builder.build();
        clients.add(client);
        return client;
    }

    /** Closes the clients of {@link #client}, stops the node, and deletes its data. A second call does nothing. */
    @Override
    public void close() {
        clients.forEach(PalisadeClient::close);
        try {
            process.getOutputStream().close();
            if (!hasStopped()) {
                process.descendants().forEach(ProcessHandle::destroyForcibly);
                process.destroyForcibly();
                if (!hasStopped()) {
                    throw new IOException("the process " + process.pid() + " does not stop");
                }
            }
            deleteData();
        } catch (IOException error) {
            throw new UncheckedIOException("cannot remove the test node in " + folder, error);
        }
    }

    /** Waits until the process has ended. An interrupt does not end the wait. */
    private boolean hasStopped() {
        return process.onExit().completeOnTimeout(null, STOP_SECONDS, TimeUnit.SECONDS).join() != null;
    }

    private void deleteData() throws IOException {
        if (Files.exists(folder)) {
            try (Stream<Path> files = Files.walk(folder)) {
                for (Path file : files.sorted(Comparator.reverseOrder()).toList()) {
                    Files.delete(file);
                }
            }
        }
    }
}
