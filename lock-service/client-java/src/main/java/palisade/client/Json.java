package palisade.client;

import java.math.BigDecimal;
import java.util.ArrayList;
import java.util.HexFormat;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;

/**
 * Reads and writes JSON. Objects are maps, and arrays are lists. Whole numbers are {@code Long}, and other numbers are
 * {@code Double}.
 */
final class Json {
    private static final int MAX_DEPTH = 64;

    private final String text;
    private int at;

    private Json(String text) {
        this.text = text;
    }

    /**
     * Reads one value.
     *
     * @throws IllegalArgumentException if the text is not JSON
     */
    static Object read(String text) {
        Json json = new Json(text);
        Object value = json.readValue(0);
        if (json.peek() != '\0') {
            throw json.syntaxError("expected the end");
        }
        return value;
    }

    /** Reads an object. Returns an empty map for any other text, such as the error page of a proxy. */
    static Map<String, Object> readObject(String text) {
        try {
            return object(read(text));
        } catch (IllegalArgumentException notJson) {
            return Map.of();
        }
    }

    @SuppressWarnings("unchecked")
    static Map<String, Object> object(Object value) {
        return value instanceof Map ? (Map<String, Object>) value : Map.of();
    }

    /** The objects in an array. */
    static List<Map<String, Object>> objects(Object value) {
        List<Map<String, Object>> objects = new ArrayList<>();
        if (value instanceof List<?> list) {
            for (Object item : list) {
                objects.add(object(item));
            }
        }
        return objects;
    }

    static String text(Map<String, Object> object, String name) {
        return object.get(name) instanceof String text ? text : null;
    }

    /** Returns the field as a whole number, or 0 if it is missing or not a number. */
    static long number(Map<String, Object> object, String name) {
        return object.get(name) instanceof Number number ? number.longValue() : 0;
    }

    static String write(Object value) {
        StringBuilder out = new StringBuilder();
        write(value, out);
        return out.toString();
    }

    private static void write(Object value, StringBuilder out) {
        if (value instanceof String text) {
            writeText(text, out);
        } else if (value instanceof Map<?, ?> object) {
            String separator = "{";
            for (Map.Entry<?, ?> field : object.entrySet()) {
                out.append(separator);
                writeText((String) field.getKey(), out);
                write(field.getValue(), out.append(':'));
                separator = ",";
            }
            out.append(object.isEmpty() ? "{}" : "}");
        } else if (value instanceof Iterable<?> list) {
            String separator = "";
            out.append('[');
            for (Object item : list) {
                write(item, out.append(separator));
                separator = ",";
            }
            out.append(']');
        } else {
            out.append(value);
        }
    }

    private static void writeText(String text, StringBuilder out) {
        out.append('"');
        for (int at = 0; at < text.length(); at++) {
            char character = text.charAt(at);
            if (character < ' ' || Character.isSurrogate(character)) {
                // UTF-8 cannot encode an unpaired surrogate, so it would be replaced, and the lock's name would change.
                // If it is escaped, the cluster rejects the name.
                out.append(String.format("\\u%04x", (int) character));
            } else if (character == '"' || character == '\\') {
                out.append('\\').append(character);
            } else {
                out.append(character);
            }
        }
        out.append('"');
    }

    private Object readValue(int depth) {
        if (depth > MAX_DEPTH) {
            throw syntaxError("too many levels");
        }
        char first = peek();
        switch (first) {
            case '{' -> {
                Map<String, Object> object = new LinkedHashMap<>();
                for (at++; hasItem('}', object.isEmpty()); ) {
                    if (peek() != '"') {
                        throw syntaxError("expected a name");
                    }
                    String name = readString();
                    skip(':');
                    object.put(name, readValue(depth + 1));
                }
                return object;
            }
            case '[' -> {
                List<Object> list = new ArrayList<>();
                for (at++; hasItem(']', list.isEmpty()); ) {
                    list.add(readValue(depth + 1));
                }
                return list;
            }
            case '"' -> {
                return readString();
            }
            default -> {
                return readLiteral();
            }
        }
    }

    /** Whether another item of an object or array follows. Skips the comma before the item, or the closing bracket. */
    private boolean hasItem(char end, boolean isFirst) {
        if (peek() == end) {
            at++;
            return false;
        }
        if (!isFirst) {
            skip(',');
        }
        return true;
    }

    private String readString() {
        StringBuilder escaped = null; // Most texts have no escape, and need no copy.
        for (int begin = ++at; at < text.length(); at++) {
            char character = text.charAt(at);
            if (character == '"') {
                String rest = text.substring(begin, at++);
                return escaped == null ? rest : escaped.append(rest).toString();
            }
            if (character < ' ') {
                break;
            }
            if (character == '\\') {
                escaped = (escaped == null ? new StringBuilder() : escaped).append(text, begin, at).append(readEscape());
                begin = at + 1;
            }
        }
        throw syntaxError("unterminated string");
    }

    private char readEscape() {
        at++;
        char character = at < text.length() ? text.charAt(at) : '\0';
        int plain = "\"\\/bfnrt".indexOf(character);
        if (plain >= 0) {
            return "\"\\/\b\f\n\r\t".charAt(plain);
        }
        if (character == 'u' && at + 4 < text.length()) {
            at += 4;
            try {
                return (char) HexFormat.fromHexDigits(text, at - 3, at + 1);
            } catch (NumberFormatException error) {
                throw syntaxError("expected four hexadecimal digits");
            }
        }
        throw syntaxError("unknown escape");
    }

    private Object readLiteral() {
        int begin = at;
        while (at < text.length() && (Character.isLetterOrDigit(text.charAt(at)) || "+-.".indexOf(text.charAt(at)) >= 0)) {
            at++;
        }
        String word = text.substring(begin, at);
        switch (word) {
            case "true", "false" -> {
                return word.equals("true");
            }
            case "null" -> {
                return null;
            }
            default -> {
                try {
                    boolean isWhole = word.indexOf('.') < 0 && word.indexOf('e') < 0 && word.indexOf('E') < 0;
                    return isWhole ? (Object) Long.parseLong(word) : (Object) new BigDecimal(word).doubleValue();
                } catch (NumberFormatException error) {
                    at = begin;
                    throw syntaxError("expected a value");
                }
            }
        }
    }

    private void skip(char expected) {
        if (peek() != expected) {
            throw syntaxError("expected '" + expected + "'");
        }
        at++;
    }

    /** Skips spaces, and returns the next character without consuming it. Returns NUL at the end of the text. */
    private char peek() {
        while (at < text.length() && text.charAt(at) <= ' ' && " \t\r\n".indexOf(text.charAt(at)) >= 0) {
            at++;
        }
        return at < text.length() ? text.charAt(at) : '\0';
    }

    private IllegalArgumentException syntaxError(String reason) {
        return new IllegalArgumentException("invalid JSON at character " + at + ": " + reason);
    }
}
