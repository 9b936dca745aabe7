package palisade.client;

import java.io.BufferedInputStream;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.InputStream;
import java.nio.charset.StandardCharsets;

/** The lines of a response that does not end. Reads have no time limit: another thread calls {@link #close}. */
final class EventStream implements AutoCloseable {
    /** A GET whose response is read as it arrives. */
    interface Source {
        /** Sends the request, and returns the unpacked body. */
        InputStream open() throws IOException, InterruptedException;

        /** What the node has said about the leader, or null. */
        String leader();

        /** Records that the response did not come from a node, so that the next connection goes to another address. */
        void distrustAddress();

        /** Closes the connection, and makes reads fail or end. Any thread may call this. */
        void abort();
    }

    final Source source;
    private InputStream body;

    EventStream(Source source) {
        this.source = source;
    }

    /**
     * Waits for the next line. The first call sends the request. Returns null if the response has ended. An interrupt can
     * also cause an {@link IOException}, and then leaves the thread interrupted.
     */
    String readLine() throws IOException, InterruptedException {
        if (body == null) {
            body = new BufferedInputStream(source.open());
        }
        ByteArrayOutputStream line = new ByteArrayOutputStream();
        for (int next = body.read(); next != '\n'; next = body.read()) {
            if (next < 0) {
                return line.size() == 0 ? null : line.toString(StandardCharsets.UTF_8);
            }
            if (line.size() >= Exchange.MAX_BODY_BYTES) {
                throw new IOException("a line is too long");
            }
            line.write(next);
        }
        return line.toString(StandardCharsets.UTF_8);
    }

    /** Closes the connection, and ends the wait of another thread in {@link #readLine}. */
    @Override
    public void close() {
        source.abort();
    }
}
