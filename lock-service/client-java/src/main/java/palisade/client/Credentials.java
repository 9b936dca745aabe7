package palisade.client;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.Path;
import java.util.Objects;

/**
 * Provides the access token. If it comes from a file, the client reads the file again, because it may be replaced.
 */
final class Credentials {
    private final Path file;
    private volatile String token;
    /** The access token that a node has accepted last, or null. */
    volatile String accepted;

    /** Both arguments may be null. If both are given, the file is used. */
    Credentials(String token, Path file) {
        this.file = file;
        try {
            this.token = file != null ? readToken(file) : token != null ? parseToken(token) : null;
        } catch (IOException error) {
            // The error must not show the file name: the user may have passed the access token itself by mistake.
            throw new UncheckedIOException("cannot read the file with the access token; tokenFile(...) and PALISADE_TOKEN_FILE take"
                    + " its name, token(...) and PALISADE_TOKEN the access token itself",
                    new IOException(error.getClass().getSimpleName()));
        }
    }

    /** The access token to send now, or null. */
    String token() {
        if (file != null) {
            try {
                token = readToken(file);
            } catch (IOException | IllegalArgumentException beingReplaced) {
                return token;
            }
        }
        return token;
    }

    /** Counts how often nodes rejected the access token of one call or watch. */
    static final class Rejections {
        /**
         * How long the client retries after the first rejection. This applies only if the access token comes from a
         * file, and a node has answered this client before.
         */
        private static final long RETRY_TIME = 30_000;

        private int count;
        private long since;

        /**
         * Counts a rejection, and returns whether to retry. Another node may accept the access token, or the same node
         * may accept it later. The reason: when an access token is replaced, the nodes and the client's file do not
         * change at the same moment.
         */
        boolean shouldRetry(String token, Cluster cluster) {
            since = count++ == 0 ? BootClock.now() : since;
            boolean isInRetryTime = cluster.credentials.file != null && cluster.hasAnswered
                    && BootClock.now() < since + RETRY_TIME;
            return count < cluster.nodes.size() || isInRetryTime || !Objects.equals(token, cluster.credentials.token());
        }
    }

    private static String readToken(Path file) throws IOException {
        return parseToken(TextFile.read(file, "the file with the access token"));
    }

    private static String parseToken(String text) {
        String token = TextFile.trim(text);
        if (TextFile.isQuoted(token)) {
            throw new IllegalArgumentException("write the access token without quotes");
        }
        boolean hasScheme = token.regionMatches(true, 0, "Bearer ", 0, 7);
        if (token.isEmpty() || hasScheme || !token.chars().allMatch(character -> character >= ' ' && character <= '~')) {
            throw new IllegalArgumentException("the access token is empty, or has invalid characters");
        }
        return token;
    }
}
