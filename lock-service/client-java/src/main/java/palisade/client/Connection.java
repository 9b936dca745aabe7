package palisade.client;

import static palisade.client.BootClock.now;

import java.io.ByteArrayOutputStream;
import java.io.Closeable;
import java.io.EOFException;
import java.io.IOException;
import java.io.InputStream;
import java.net.ConnectException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.net.SocketTimeoutException;
import java.nio.channels.SocketChannel;
import java.nio.charset.StandardCharsets;
import java.util.Locale;
import javax.net.ssl.SSLContext;
import javax.net.ssl.SSLParameters;
import javax.net.ssl.SSLSocket;

/**
 * An HTTP/1.1 connection to a node, for one request at a time. It needs a tenth of the CPU time of Java's HTTP client.
 * It uses no proxy, because a proxy could see the access token.
 *
 * <p>If the thread that uses the connection is interrupted, the connection is closed.
 */
final class Connection implements Closeable {
    private static final int MAX_ANSWER_BYTES = 16 * 1024 * 1024;
    private static final int MAX_LINE_BYTES = 64 * 1024;

    /** When the connection became idle. */
    long idleSince;
    /** Whether the node keeps the connection open for another request. */
    boolean isReusable;

    private final Socket socket;
    private final InputStream in;
    private final byte[] buffer = new byte[4096];
    private int at;
    private int end;
    private long deadline;
    /** The unread bytes of the body or of its current chunk. Negative if the body lasts until the connection closes. */
    private long bytesLeft;
    private boolean isChunked;

    /** Connects within {@code limit} milliseconds. */
    Connection(InetAddress address, Node node, SSLContext tls, long limit) throws IOException {
        // Unlike other sockets, the socket of a channel can be interrupted, and never uses a proxy.
        SocketChannel channel = SocketChannel.open();
        try {
            deadline = now() + limit;
            channel.socket().connect(new InetSocketAddress(address, node.port), (int) limit);
            channel.socket().setTcpNoDelay(true);
            socket = node.isTls ? startTls(channel.socket(), node, tls, limit) : channel.socket();
            in = socket.getInputStream();
        } catch (IOException | RuntimeException error) {
            channel.close();
            throw error;
        }
    }

    private static SSLSocket startTls(Socket plain, Node node, SSLContext tls, long limit) throws IOException {
        SSLSocket socket = (SSLSocket) tls.getSocketFactory().createSocket(plain, node.host, node.port, true);
        SSLParameters parameters = socket.getSSLParameters();
        parameters.setEndpointIdentificationAlgorithm("HTTPS");
        socket.setSSLParameters(parameters);
        socket.setSoTimeout((int) limit);
        socket.startHandshake();
        return socket;
    }

    /** Sends a request and reads the head of the answer. Returns the status. */
    int send(byte[] request, long limit) throws IOException {
        deadline = now() + limit;
        socket.getOutputStream().write(request);
        int status;
        do {
            status = readHead(); // A proxy may send interim responses first.
        } while (status < 200);
        return status;
    }

    private int readHead() throws IOException {
        String line = readLine();
        if (!line.startsWith("HTTP/1.") || line.length() < 12) {
            throw new IOException("it does not speak HTTP");
        }
        isReusable = line.startsWith("HTTP/1.1");
        isChunked = false;
        bytesLeft = -1;
        for (String header = readLine(); !header.isEmpty(); header = readLine()) {
            int colon = Math.max(header.indexOf(':'), 0);
            String value = header.substring(colon + 1).strip();
            switch (header.substring(0, colon).toLowerCase(Locale.ROOT)) {
                case "content-length" -> bytesLeft = parseNumber(value, 10);
                case "transfer-encoding" -> isChunked = value.equalsIgnoreCase("chunked");
                case "connection" -> isReusable &= !value.equalsIgnoreCase("close");
                default -> { }
            }
        }
        isReusable &= isChunked || bytesLeft >= 0;
        bytesLeft = isChunked ? 0 : bytesLeft;
        return (int) parseNumber(line.substring(9, 12), 10);
    }

    /** Reads the whole body. */
    String readBody() throws IOException {
        ByteArrayOutputStream text = new ByteArrayOutputStream(1024);
        for (int next = readBodyByte(); next >= 0; next = readBodyByte()) {
            if (text.size() >= MAX_ANSWER_BYTES) {
                throw new IOException("the answer is too long");
            }
            text.write(next);
        }
        return text.toString(StandardCharsets.UTF_8);
    }

    /** Reads the next line of a streamed body. Returns null at the end of the body. */
    String readBodyLine(long limit) throws IOException {
        deadline = now() + limit;
        ByteArrayOutputStream line = new ByteArrayOutputStream();
        for (int next = readBodyByte(); next >= 0; next = readBodyByte()) {
            if (next == '\n') {
                return line.toString(StandardCharsets.UTF_8);
            }
            if (line.size() >= MAX_ANSWER_BYTES) {
                throw new IOException("a line is too long");
            }
            line.write(next);
        }
        return line.size() == 0 ? null : line.toString(StandardCharsets.UTF_8);
    }

    /** Reads the next byte of the body. Returns -1 at the end of the body. */
    private int readBodyByte() throws IOException {
        if (isChunked && bytesLeft == 0) {
            String size = readLine();
            size = size.isEmpty() ? readLine() : size; // Skips the line break that ends the previous chunk.
            bytesLeft = parseNumber(size.split(";", 2)[0].strip(), 16);
            if (bytesLeft == 0) {
                while (!readLine().isEmpty()) {
                    // Skip the trailers.
                }
                isChunked = false;
            }
        }
        if (bytesLeft == 0) {
            return -1;
        }
        if (bytesLeft < 0) {
            return at < end || fillBuffer() ? buffer[at++] & 0xff : -1;
        }
        bytesLeft--;
        return readByte();
    }

    private String readLine() throws IOException {
        StringBuilder line = new StringBuilder(64);
        for (int next = readByte(); next != '\n'; next = readByte()) {
            if (line.length() >= MAX_LINE_BYTES) {
                throw new IOException("it does not speak HTTP");
            }
            line.append((char) next);
        }
        int length = line.length();
        return line.substring(0, length > 0 && line.charAt(length - 1) == '\r' ? length - 1 : length);
    }

    private static long parseNumber(String text, int radix) throws IOException {
        try {
            return Long.parseUnsignedLong(text, radix);
        } catch (NumberFormatException error) {
            throw new IOException("it does not speak HTTP");
        }
    }

    private int readByte() throws IOException {
        if (at == end && !fillBuffer()) {
            throw new EOFException("the connection was closed");
        }
        return buffer[at++] & 0xff;
    }

    private boolean fillBuffer() throws IOException {
        long time = deadline - now();
        if (time <= 0) {
            throw new SocketTimeoutException("no answer in time");
        }
        socket.setSoTimeout((int) Math.min(time, Integer.MAX_VALUE));
        at = 0;
        end = Math.max(in.read(buffer), 0);
        return end > 0;
    }

    @Override
    public void close() {
        try {
            socket.close();
        } catch (IOException alreadyBroken) {
            // There is nothing left to close.
        }
    }

    /** Connecting failed, so the request was certainly not sent. */
    static final class NotConnected extends ConnectException {
        private static final long serialVersionUID = 1;

        NotConnected(Throwable cause) {
            super(cause.getMessage());
            initCause(cause);
        }
    }
}
