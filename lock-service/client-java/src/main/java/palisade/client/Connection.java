package palisade.client;

import java.io.EOFException;
import java.io.IOException;
import java.io.InputStream;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.StandardSocketOptions;
import java.nio.ByteBuffer;
import java.nio.channels.SocketChannel;
import java.util.List;
import java.util.Map;
import javax.net.ssl.SNIHostName;
import javax.net.ssl.SSLContext;
import javax.net.ssl.SSLParameters;
import javax.net.ssl.SSLSocket;
import org.apache.hc.core5.http.ClassicHttpRequest;
import org.apache.hc.core5.http.ClassicHttpResponse;
import org.apache.hc.core5.http.Header;
import org.apache.hc.core5.http.HttpException;
import org.apache.hc.core5.http.NoHttpResponseException;
import org.apache.hc.core5.http.config.Http1Config;
import org.apache.hc.core5.http.impl.DefaultConnectionReuseStrategy;
import org.apache.hc.core5.http.impl.io.DefaultBHttpClientConnection;
import org.apache.hc.core5.http.io.SessionInputBuffer;
import org.apache.hc.core5.http.io.entity.ByteArrayEntity;
import org.apache.hc.core5.http.message.BasicClassicHttpRequest;
import org.apache.hc.core5.http.message.MessageSupport;
import org.apache.hc.core5.http.protocol.HttpCoreContext;

/**
 * One blocking connection, on which Apache HttpCore speaks HTTP/1.1.
 *
 * <p>It is a {@link SocketChannel}, because an interrupt closes that in any kind of thread. A plain socket ignores the
 * interrupt of a platform thread. Reads and writes have no timeout: another thread calls {@link #close}.
 */
final class Connection {
    private static final int CONNECT_TIMEOUT_MS = 2_000;
    /** The buffers are small, because each waiter has a connection. Gateways can add long headers. */
    private static final Http1Config LIMITS =
            Http1Config.custom().setBufferSize(4_096).setMaxLineLength(64 * 1_024).setMaxHeaderCount(256).build();

    /** A proxy has responded to {@code CONNECT} with this status. */
    static final class TunnelRefused extends IOException {
        private static final long serialVersionUID = 1;

        final int status;

        TunnelRefused(int status) {
            super("the proxy refused to connect to it (HTTP " + status + ")");
            this.status = status;
        }
    }

    /** Lets the connection see whether HttpCore has read more than the response. */
    private static final class Http extends DefaultBHttpClientConnection {
        SessionInputBuffer received;

        Http() {
            super(LIMITS);
        }

        @Override
        protected InputStream createContentInputStream(long length, SessionInputBuffer buffer, InputStream socket) {
            received = buffer;
            return super.createContentInputStream(length, buffer, socket);
        }
    }

    final InetAddress address;
    /** With which the server's certificate was verified, or null without TLS. */
    SSLContext tls;
    private final SocketChannel channel;
    private final Http http = new Http();
    private ClassicHttpRequest request;
    private ClassicHttpResponse response;

    /** Does not connect yet, so that another thread can get the chance to close it. */
    Connection(InetAddress address) throws IOException {
        this.address = address;
        channel = SocketChannel.open();
    }

    void connect(int port) throws IOException {
        // Every close is a reset, even if the process is killed. So the kernel never retransmits an abandoned request.
        channel.setOption(StandardSocketOptions.SO_LINGER, 0).setOption(StandardSocketOptions.TCP_NODELAY, true);
        channel.socket().connect(new InetSocketAddress(address, port), CONNECT_TIMEOUT_MS);
        http.bind(channel.socket());
    }

    /** Asks the proxy at the other end to connect to {@code authority}. */
    void openTunnel(String authority, Map<String, String> headers) throws IOException {
        send("CONNECT", authority, headers, null);
        int status = receiveHead();
        if (status / 100 != 2) {
            throw new TunnelRefused(status);
        }
    }

    /** Verifies that the server's certificate is for the node's host, whichever address or proxy has led to it. */
    void startTls(SSLContext context, Node node) throws IOException {
        String name = node.host.replaceAll("^\\[|[].]$", "");
        var socket = (SSLSocket) context.getSocketFactory().createSocket(channel.socket(), name, node.port, true);
        SSLParameters parameters = socket.getSSLParameters();
        parameters.setEndpointIdentificationAlgorithm("HTTPS");
        try {
            if (!node.isAddress) {
                parameters.setServerNames(List.of(new SNIHostName(name)));
            }
        } catch (IllegalArgumentException notAllowedInTls) {
            // The server does not learn the name. Its certificate is checked all the same.
        }
        socket.setSSLParameters(parameters);
        socket.startHandshake();
        http.bind(socket, channel.socket());
        tls = context;
    }

    /** {@code body} may be null. */
    void send(String method, String target, Map<String, String> headers, byte[] body) throws IOException {
        request = new BasicClassicHttpRequest(method, null, null, target);
        headers.forEach(request::addHeader);
        if (body != null) {
            request.addHeader("content-length", Integer.toString(body.length));
            request.setEntity(new ByteArrayEntity(body, null));
        }
        try {
            http.sendRequestHeader(request);
            http.sendRequestEntity(request);
            http.flush();
        } catch (HttpException error) {
            throw new IOException(error);
        }
    }

    /** Waits for the head of the final response, and returns its status. */
    int receiveHead() throws IOException {
        try {
            do {
                response = http.receiveResponseHeader();
            } while (response.getCode() < 200);
            if (MessageSupport.canResponseHaveBody(request.getMethod(), response)) {
                http.receiveResponseEntity(response);
            }
            return response.getCode();
        } catch (NoHttpResponseException closed) {
            throw new EOFException(closed.getMessage());
        } catch (HttpException error) {
            throw new IOException(error);
        }
    }

    /** Returns the value of a header of the response, or null. */
    String header(String name) {
        Header header = response.getFirstHeader(name);
        return header == null ? null : header.getValue();
    }

    /** Do not close the result, which would read it to its end. */
    InputStream body() throws IOException {
        return response.getEntity() == null ? InputStream.nullInputStream() : response.getEntity().getContent();
    }

    /** Whether another request may follow, after the body was read to its end. */
    boolean isReusable() {
        return response.getEntity() != null && http.received.length() == 0
                && DefaultConnectionReuseStrategy.INSTANCE.keepAlive(request, response, HttpCoreContext.create());
    }

    /**
     * Whether the server has closed this idle connection, or has sent something. HttpCore's own check would block for a
     * millisecond.
     */
    boolean isStale() {
        try {
            int count = ((SocketChannel) channel.configureBlocking(false)).read(ByteBuffer.allocate(1));
            channel.configureBlocking(true);
            return count != 0;
        } catch (IOException reset) {
            return true;
        }
    }

    /** Resets the connection. Any thread may call this, and it does not block. */
    void close() {
        try {
            channel.close();
        } catch (IOException error) {
            // The descriptor is released all the same, and nothing was left to send.
        }
    }
}
