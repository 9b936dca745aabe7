package palisade.client;

import java.io.IOException;
import java.nio.charset.CharacterCodingException;
import java.nio.file.Files;
import java.nio.file.Path;

/** Reads settings from files and variables. */
final class TextFile {
    /** Matches a character that is ignored around a setting: white space, or a byte-order mark. */
    static final String PADDING = "[\\s\\p{Z}\\uFEFF]";

    private TextFile() {}

    /** Reads a file in UTF-8, and drops its byte-order mark. {@code source} names the file in errors. */
    static String read(Path file, String source) throws IOException {
        String problem = source + " is not UTF-8; it may be UTF-16, with or without a byte-order mark";
        try {
            String text = Files.readString(file);
            // UTF-16 without a byte-order mark is valid UTF-8, but has zero bytes.
            if (text.contains("\0")) {
                throw new IllegalArgumentException(problem);
            }
            return withoutMark(text);
        } catch (CharacterCodingException error) {
            throw new IllegalArgumentException(problem, error);
        }
    }

    static String withoutMark(String text) {
        return text.startsWith("\uFEFF") ? text.substring(1) : text;
    }

    static String trim(String text) {
        return text.replaceAll("^" + PADDING + "+|" + PADDING + "+$", "");
    }

    /** Whether the text begins or ends with a quote, such as {@code docker --env-file} leaves in a variable. */
    static boolean isQuoted(String text) {
        return text.matches("(?s)[\"'].*|.*[\"']");
    }
}
