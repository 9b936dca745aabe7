package palisade.client;

import java.io.IOException;
import java.io.InputStream;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Arrays;

/** Reads settings from files and variables, and removes what editors, shells and Docker add to them. */
final class TextFile {
    /** Matches a character that is ignored around a setting: a space, a quote or a byte-order mark. */
    static final String PADDING = "[\\s\\p{Z}\"'\\uFEFF]";

    private static final int MAX_BYTES = 16 << 20;

    /** A file is too long, or has no end, such as /dev/zero. */
    static final class TooLongException extends IOException {
        private static final long serialVersionUID = 1L;

        TooLongException() {
            super("the file is longer than 16 MiB");
        }
    }

    private TextFile() {}

    static String text(Path file) throws IOException {
        return new String(read(file), StandardCharsets.UTF_8);
    }

    /** Returns the content of the file without a byte-order mark. Converts UTF-16 to UTF-8. */
    static byte[] read(Path file) throws IOException {
        byte[] content;
        try (InputStream input = Files.newInputStream(file)) {
            content = input.readNBytes(MAX_BYTES + 1);
        }
        if (content.length > MAX_BYTES) {
            throw new TooLongException();
        }
        if (startsWith(content, 0xfe, 0xff) || startsWith(content, 0xff, 0xfe)) {
            return new String(content, StandardCharsets.UTF_16).getBytes(StandardCharsets.UTF_8);
        }
        return startsWith(content, 0xef, 0xbb, 0xbf) ? Arrays.copyOfRange(content, 3, content.length) : content;
    }

    private static boolean startsWith(byte[] content, int... mark) {
        for (int at = 0; at < mark.length; at++) {
            if (at >= content.length || (content[at] & 0xff) != mark[at]) {
                return false;
            }
        }
        return true;
    }

    /**
     * Removes the spaces, quotes and byte-order marks that {@code docker --env-file} and editors leave around a text.
     */
    static String trim(String text) {
        return text.replaceAll("^" + PADDING + "+|" + PADDING + "+$", "");
    }
}
