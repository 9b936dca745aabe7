package palisade.client;

import java.io.IOException;
import java.io.InputStream;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** A server or proxy whose responses a test writes byte by byte. */
final class RawServer implements AutoCloseable {
    /** The answer to {@code holders("a")}. */
    static final String FREE = "{\"lock\":\"a\",\"holders\":[],\"position\":\"1.0\"}";
    private static final Pattern LENGTH = Pattern.compile("(?i)content-length: (\\d+)");

    /** Returns the response to a request with this head, with one character for each byte. */
    interface Script {
        String respond(String head, Socket connection) throws Exception;
    }

    final List<String> heads = new CopyOnWriteArrayList<>();
    final List<Socket> connections = new CopyOnWriteArrayList<>();
    private final ServerSocket listener = new ServerSocket(0, 200, InetAddress.getLoopbackAddress());
    final InetSocketAddress address = new InetSocketAddress("127.0.0.1", listener.getLocalPort());
    final String url = "http://127.0.0.1:" + listener.getLocalPort();

    RawServer(Script script) throws IOException {
        inBackground(() -> {
            while (true) {
                Socket connection = listener.accept();
                connections.add(connection);
                inBackground(() -> serve(connection, script));
            }
        });
    }

    static String response(int status, String body) {
        return "HTTP/1.1 " + status + " X\r\ncontent-length: " + body.length() + "\r\n\r\n" + body;
    }

    /** Acts as a proxy that accepts a CONNECT to this port of 127.0.0.1. */
    static String tunnel(Socket client, int port) throws IOException {
        try (client; Socket server = new Socket("127.0.0.1", port)) {
            client.getOutputStream().write("HTTP/1.1 200 OK\r\n\r\n".getBytes(StandardCharsets.ISO_8859_1));
            inBackground(() -> server.getInputStream().transferTo(client.getOutputStream()));
            client.getInputStream().transferTo(server.getOutputStream());
        }
        return "";
    }

    private void serve(Socket connection, Script script) throws Exception {
        try (connection) {
            InputStream input = connection.getInputStream();
            StringBuilder head = new StringBuilder();
            for (int next = input.read(); next >= 0; next = input.read()) {
                if (head.append((char) next).indexOf("\r\n\r\n") >= 0) {
                    Matcher length = LENGTH.matcher(head);
                    input.readNBytes(length.find() ? Integer.parseInt(length.group(1)) : 0);
                    heads.add(head.toString());
                    String response = script.respond(head.toString(), connection);
                    connection.getOutputStream().write(response.getBytes(StandardCharsets.ISO_8859_1));
                    head.setLength(0);
                }
            }
        }
    }

    private interface Work {
        void run() throws Exception;
    }

    private static void inBackground(Work work) {
        Cluster.daemon("raw-server").newThread(() -> {
            try {
                work.run();
            } catch (IOException closed) {
                // The client has hung up, or the test is over.
            } catch (Exception error) {
                throw new IllegalStateException(error);
            }
        }).start();
    }

    PalisadeClient.Builder client() {
        return PalisadeClient.builder(url).timeout(Duration.ofMillis(TestCluster.TEST_TIMEOUT));
    }

    @Override
    public void close() throws IOException {
        stop();
    }

    void stop() throws IOException {
        listener.close();
        for (Socket connection : connections) {
            connection.close();
        }
    }
}
