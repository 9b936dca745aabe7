package palisade.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.Assumptions.assumeTrue;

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

    /**
     * Starts two instances of a service. It lists the beans that {@code @EnableScheduling} and
     * {@code @EnableAspectJAutoProxy} would add, because Debian's Spring cannot subclass configurations with Java 17.
     */
    private static final String SERVICE = """

            interface Job {
                void makeReport();
            }

            public class Application {
                static final java.util.concurrent.CountDownLatch REPORTED = new java.util.concurrent.CountDownLatch(1);

                @SuppressWarnings("try")
                public static void main(String[] endpoints) throws Exception {
                    System.setProperty("palisade.endpoints", endpoints[0]);
                    Class<?>[] beans = {Locks.class, LockedAspect.class, Reports.class, ScheduledAnnotationBeanPostProcessor.class,
                            org.springframework.aop.aspectj.annotation.AnnotationAwareAspectJAutoProxyCreator.class};
                    try (var one = new AnnotationConfigApplicationContext(beans);
                            var two = new AnnotationConfigApplicationContext(beans)) {
                        REPORTED.await(60, java.util.concurrent.TimeUnit.SECONDS);
                        // Both instances try again each second, and must not make a second report.
                        Thread.sleep(3_000);
                    }
                }
            }
            """;

    private final List<String> examples;

    PageTest() throws Exception {
        String page = Files.readString(Path.of(System.getProperty("palisade.page")));
        examples = Pattern.compile("```java\n(.*?)```", Pattern.DOTALL).matcher(page).results().map(block -> block.group(1)).toList();
    }

    @Test
    void the_examples_run(@TempDir Path folder) throws Exception {
        List<String> statements = examples.stream()
                .filter(block -> !block.contains("springframework") && !block.contains("Path.of(")).toList();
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
    void the_annotation_for_spring_runs_a_method_on_one_instance(@TempDir Path folder) throws Exception {
        assumeTrue(System.getProperty("java.class.path").contains("spring") || "true".equals(System.getenv("CI")),
                "Spring is not installed");
        String example = examples.stream().filter(block -> block.contains("springframework")).findFirst().orElseThrow();
        String service = example.replaceAll("@Configuration\n|@Enable.*\n", "").replace("0 0 3 * * *", "* * * * * *")
                .replace("the report\");", "the report\"); Application.REPORTED.countDown();")
                .replace("class Reports", "class Reports implements Job") + SERVICE;
        try (var node = TestNode.start()) {
            assertEquals("this instance makes the report\n", run(folder, "Application", service, node.endpoint()));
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
            Thread.currentThread().setContextClassLoader(classes);
            classes.loadClass(name).getMethod("main", String[].class).invoke(null, (Object) arguments);
        } finally {
            System.setOut(output);
        }
        return printed.toString();
    }
}
