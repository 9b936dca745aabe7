package palisade.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Base64;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.stream.Stream;
import org.junit.jupiter.api.DynamicTest;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestFactory;
import org.junit.jupiter.api.io.TempDir;

/** Tests how the client parses settings, with the tables in tests/support/inputs that the clients of all languages share. */
final class InputsTest {
    @TempDir
    Path folder;

    /** Parses an input as the client does. Returns null if the input counts as not given. */
    interface Reader {
        Object read(byte[] input) throws Exception;
    }

    /** Creates a test for each row of the table that applies to {@code where}: a file, a variable or the program. */
    private static Stream<DynamicTest> rows(String table, String where, Reader reader) throws Exception {
        List<Map<String, Object>> rows = Json.objects(Json.read(Files.readString(Path.of("../../tests/support/inputs", table + ".json"))));
        return rows.stream()
                .filter(row -> !(row.get("where") instanceof List<?> places) || places.contains(where))
                .map(row -> DynamicTest.dynamicTest(where + ": " + row.get("case"), () -> check(row, reader)));
    }

    private static void check(Map<String, Object> row, Reader reader) throws Exception {
        String encoded = Json.text(row, "base64");
        byte[] input = encoded != null ? Base64.getDecoder().decode(encoded) : Json.text(row, "text").getBytes(StandardCharsets.UTF_8);
        if (!row.containsKey("error")) {
            assertEquals(row.get("result"), reader.read(input));
            return;
        }
        String message = assertThrows(RuntimeException.class, () -> reader.read(input)).getMessage();
        assertTrue(message.contains(Json.text(row, "error")), message);
        assertFalse(row.containsKey("secret") && message.contains(Json.text(row, "secret")), message);
    }

    private Path save(byte[] content) throws Exception {
        return Files.write(folder.resolve("file"), content);
    }

    /** Returns the settings of a client with these environment variables and these endpoints, which may be none. */
    private Settings settings(Map<String, String> variables, String... endpoints) {
        Map<String, String> environment = new HashMap<>(variables);
        environment.putIfAbsent("XDG_CONFIG_HOME", folder.toString());
        return Settings.of(PalisadeClient.builder(endpoints), environment);
    }

    private static String text(byte[] input) {
        return new String(input, StandardCharsets.UTF_8);
    }

    private static List<String> urls(Settings settings) {
        // The URLs in the tables always have a port, like those of the nodes.
        return settings.nodes().stream().map(node -> node.url).toList();
    }

    @TestFactory
    Stream<DynamicTest> access_tokens() throws Exception {
        return Stream.concat(
                rows("access-tokens", "file", input -> new Credentials(null, save(input)).token()),
                rows("access-tokens", "variable", input -> {
                    Settings settings = settings(Map.of("PALISADE_ENDPOINTS", "a", "PALISADE_TOKEN", text(input)));
                    return new Credentials(settings.token(), settings.tokenFile()).token();
                }));
    }

    @TestFactory
    Stream<DynamicTest> endpoints() throws Exception {
        return Stream.concat(
                rows("endpoints", "program", input -> urls(settings(Map.of(), text(input)))),
                rows("endpoints", "variable", input -> orNull(() -> urls(settings(Map.of("PALISADE_ENDPOINTS", text(input)))))));
    }

    @TestFactory
    Stream<DynamicTest> ca_files() throws Exception {
        return rows("ca-files", "file", input -> {
            Path file = save(input);
            PalisadeClient.builder("a").ca(file).build().close();
            return (long) Trust.certificates(TextFile.read(file)).size();
        });
    }

    @Test
    void read_refuses_a_file_without_an_end() {
        assertThrows(TextFile.TooLongException.class, () -> TextFile.read(Path.of("/dev/zero")));
    }

    @TestFactory
    Stream<DynamicTest> file_names() throws Exception {
        return rows("file-names", "variable", input -> {
            String file = save("sesame".getBytes(StandardCharsets.UTF_8)).toString();
            Settings settings = settings(Map.of("PALISADE_ENDPOINTS", "a", "PALISADE_TOKEN_FILE", text(input).replace("FILE", file)));
            new Credentials(settings.token(), settings.tokenFile());
            return settings.tokenFile() == null ? null : settings.tokenFile().toString().replace(file, "FILE");
        });
    }

    @TestFactory
    Stream<DynamicTest> clusters_files() throws Exception {
        return rows("clusters-files", "file", input -> {
            Files.write(Files.createDirectories(folder.resolve("palisade")).resolve("clusters.json"), input);
            return orNull(() -> {
                Settings settings = settings(Map.of());
                return Map.of("endpoints", urls(settings), "token", settings.token());
            });
        });
    }

    /** Returns the result of {@code settings}, or null if it fails because no endpoints are given. */
    private static Object orNull(Callable<Object> settings) throws Exception {
        try {
            return settings.call();
        } catch (IllegalArgumentException error) {
            if (error.getMessage().contains("or run `palisade login`")) {
                return null;
            }
            throw error;
        }
    }
}
