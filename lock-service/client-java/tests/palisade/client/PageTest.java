package palisade.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.ByteArrayOutputStream;
import java.io.PrintStream;
import java.net.URL;
import java.net.URLClassLoader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import javax.tools.ToolProvider;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import palisade.client.testing.TestNode;

/** Compiles and runs the examples of {@code docs/reference/java.md}. */
class PageTest {
    private static final String PROGRAM_TEMPLATE = """
            import java.nio.file.Path;
            %s
            public class Page {
                static int done;
                static void render(int page) {}
                static boolean workToDo() { return done < 3; }
                static void work(long token) { done++; }
                public static void main(String[] arguments) throws Exception {
                    %s
                }
            }
            """;

    private final List<String> examples;

    PageTest() throws Exception {
        String page = Files.readString(Path.of("../../docs/reference/java.md"));
        // Quoted files have their own tests, in tests/frameworks.
        page = page.replaceAll("<!-- quotes: .*\n```java", "```");
        examples = Pattern.compile("```java\n(.*?)```", Pattern.DOTALL).matcher(page).results().map(block -> block.group(1)).toList();
    }

    @Test
    void the_examples_run(@TempDir Path folder) throws Exception {
        List<String> statements = examples.stream().filter(block -> !block.contains("Path.of(")).toList();
        try (var node = TestNode.start()) {
            // The other examples continue the first one's `main`.
            String code = String.join("\n", statements).replaceFirst("(?s)class First \\{.*?\\{\n(.*?)\n    }\n}", "$1");
            code = code.replaceAll("http://127.0.0.1:7101[^\"]*", node.endpoint());
            String imports = code.lines().filter(line -> line.startsWith("import ")).collect(Collectors.joining("\n"));
            String source = PROGRAM_TEMPLATE.formatted(imports, code.replaceAll("(?m)^import .*$", ""));
            String printed = run(folder, "Page", source);
            assertTrue(Pattern.compile("nobody else is here; fencing token \\d+\nmade the report\nSUCCEEDED 1\n"
                    + "held 1 time.*granted.*released.*SUPERSEDED", Pattern.DOTALL)
                    .matcher(printed).find(), printed);
        }
    }

    @Test
    void the_example_of_an_observer_prints_each_step(@TempDir Path folder) throws Exception {
        String source = Files.readString(Path.of("examples/ObserveLocks.java")).replace("class ", "public class ");
        try (var node = TestNode.start()) {
            String printed = run(folder, "ObserveLocks", source, node.endpoint());
            assertTrue(printed.matches("WAITING .*\nACQUIRED \\[invoices].*\nworking .*\nRELEASED .*\n"), printed);
        }
    }

    /** Compiles a class and returns what its {@code main} prints. */
    private static String run(Path folder, String name, String source, String... arguments) throws Exception {
        Path file = Files.writeString(folder.resolve(name + ".java"), source);
        ByteArrayOutputStream errors = new ByteArrayOutputStream();
        int status = ToolProvider.getSystemJavaCompiler().run(null, null, errors, "-parameters", "-Werror",
                "-Xlint:all,-classfile,-path,-processing", "-d", folder.toString(), file.toString());
        assertEquals(0, status, errors + source);
        PrintStream output = System.out;
        ByteArrayOutputStream printed = new ByteArrayOutputStream();
        try (var classes = new URLClassLoader(new URL[] {folder.toUri().toURL()})) {
            System.setOut(new PrintStream(printed, true));
            classes.loadClass(name).getMethod("main", String[].class).invoke(null, (Object) arguments);
        } finally {
            System.setOut(output);
        }
        return printed.toString();
    }
}
