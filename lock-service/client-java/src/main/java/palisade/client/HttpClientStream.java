package palisade.client;

import java.io.IOException;
import java.io.InputStream;
import java.io.InterruptedIOException;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse.BodySubscribers;
import java.nio.ByteBuffer;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Flow;
import java.util.concurrent.Future;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.function.UnaryOperator;

/**
 * A response that does not end, from the program's own {@link HttpClient}. The streams of that class do not suit: when the
 * connection breaks, they drop what they have already received.
 */
final class HttpClientStream extends InputStream implements EventStream.Source {
    /** Marks in the queue: the response has ended; the reader must request more pieces. */
    private static final ByteBuffer END = ByteBuffer.allocate(0);
    private static final ByteBuffer MORE = ByteBuffer.allocate(0);

    /** Stays short, because more pieces are requested only when it is empty. */
    private final BlockingQueue<ByteBuffer> pieces = new LinkedBlockingQueue<>();
    private final Future<?> response;
    private volatile UnaryOperator<String> headers = _ -> null;
    private volatile Flow.Subscription subscription;
    private ByteBuffer piece = ByteBuffer.allocate(0);

    /** Sends the request. Does not block. */
    HttpClientStream(HttpClient client, HttpRequest request, ExecutorService threads) {
        // Not sendAsync, which reports errors through the JVM's common pool. That pool may be busy.
        response = threads.submit(() -> {
            try {
                return client.send(request, head -> {
                    headers = HttpClientExchange.headersOf(head);
                    return BodySubscribers.fromSubscriber(new Receiver());
                });
            } finally {
                pieces.add(END);
            }
        });
    }

    @Override
    public InputStream open() throws IOException {
        return hasMore() ? Exchange.unpacked(headers, this) : this;
    }

    @Override
    public String leader() {
        return headers.apply(LeaderSearch.HEADER);
    }

    @Override
    public void distrustAddress() {
        // The program's HTTP client chooses the address.
    }

    @Override
    public void abort() {
        response.cancel(true);
        if (subscription != null) {
            subscription.cancel();
        }
        pieces.add(END);
    }

    private boolean hasMore() throws IOException {
        try {
            while (piece != END && !piece.hasRemaining()) {
                piece = pieces.take();
                if (piece == MORE) {
                    subscription.request(1);
                }
            }
            return piece != END;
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
}
