package palisade.client;

import java.io.BufferedInputStream;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.InputStream;
import java.io.InterruptedIOException;
import java.net.http.HttpClient;
import java.net.http.HttpHeaders;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse.BodySubscribers;
import java.net.http.HttpTimeoutException;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.Callable;
import java.util.concurrent.Flow;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Future;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;

/**
 * The lines of a response that does not end. The streams of {@link HttpClient} do not suit: their reads have no time
 * limit, and when the connection breaks, they drop what they have already received.
 */
final class EventStream implements AutoCloseable {
    /** Marks in the queue: the response has ended; the reader must request more pieces. */
    private static final ByteBuffer END = ByteBuffer.allocate(0);
    private static final ByteBuffer MORE = ByteBuffer.allocate(0);

    /** The HTTP client that has sent the request, or null. */
    volatile HttpClient client;
    /** Stays short, because more pieces are requested only when it is empty. */
    private final BlockingQueue<ByteBuffer> pieces = new LinkedBlockingQueue<>();
    private final Future<?> response;
    private volatile HttpHeaders headers;
    private volatile Flow.Subscription subscription;
    private InputStream body;
    private long deadline;

    /** Sends the request. Does not block. */
    EventStream(Callable<OwnClient.Loan> borrow, HttpRequest request, ExecutorService threads) {
        // Not sendAsync, which reports errors through the JVM's common pool. That pool may be busy.
        response = threads.submit(() -> {
            try (OwnClient.Loan loan = borrow.call()) {
                client = loan.client();
                return client.send(request, head -> {
                    headers = head.headers();
                    return BodySubscribers.fromSubscriber(new Receiver());
                });
            } finally {
                pieces.add(END);
            }
        });
    }

    /**
     * Waits up to {@code limit} milliseconds for the next line. Returns null if the response has ended or failed. An
     * interrupt causes an {@link IOException}, and leaves the thread interrupted.
     */
    String readLine(long limit) throws IOException {
        deadline = BootClock.now() + limit;
        if (body == null) {
            Received received = new Received();
            if (!received.hasMore()) {
                return null;
            }
            body = new BufferedInputStream(Exchange.unpacked(headers, received));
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

    /** What the node has said about the leader, or null. */
    String leader() {
        return headers == null ? null : Exchange.leaderOf(headers);
    }

    /** Closes the connection, and ends the wait of another thread in {@link #readLine}. */
    @Override
    public void close() {
        response.cancel(true);
        if (subscription != null) {
            subscription.cancel();
        }
        pieces.add(END);
    }

    /** Puts what the HTTP client receives into the queue. */
    private final class Receiver implements Flow.Subscriber<List<ByteBuffer>> {
        @Override
        public void onSubscribe(Flow.Subscription given) {
            subscription = given;
            given.request(1);
        }

        @Override
        public void onNext(List<ByteBuffer> received) {
            pieces.addAll(received);
            pieces.add(MORE);
        }

        @Override
        public void onError(Throwable error) {
            pieces.add(END);
        }

        @Override
        public void onComplete() {
            pieces.add(END);
        }
    }

    /** Takes the bytes out of the queue. */
    private final class Received extends InputStream {
        private ByteBuffer piece = ByteBuffer.allocate(0);

        boolean hasMore() throws IOException {
            while (piece != END && !piece.hasRemaining()) {
                piece = take();
                if (piece == MORE) {
                    subscription.request(1);
                }
            }
            return piece != END;
        }

        private ByteBuffer take() throws IOException {
            try {
                ByteBuffer next = pieces.poll(deadline - BootClock.now(), TimeUnit.MILLISECONDS);
                if (next == null) {
                    throw new HttpTimeoutException("no response in time");
                }
                return next;
            } catch (InterruptedException error) {
                Thread.currentThread().interrupt();
                throw new InterruptedIOException();
            }
        }

        @Override
        public int read() throws IOException {
            return hasMore() ? piece.get() & 0xff : -1;
        }

        @Override
        public int read(byte[] into, int offset, int length) throws IOException {
            if (!hasMore()) {
                return -1;
            }
            int count = Math.min(length, piece.remaining());
            piece.get(into, offset, count);
            return count;
        }
    }
}
