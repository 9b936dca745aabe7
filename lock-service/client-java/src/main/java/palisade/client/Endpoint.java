package palisade.client;

import java.util.Arrays;
import java.util.List;
import java.util.Locale;

/** The address of a node, as the user wrote it. {@code scheme} is null if it has none. */
record Endpoint(String scheme, String host, int port) {
    /** Matches a character that is ignored around an endpoint, or around a list of them. */
    static final String PADDING = "[" + TextFile.PADDING + "\"']";

    /** Parses endpoints. One argument may contain several endpoints, separated by commas, semicolons or spaces. */
    static List<Endpoint> parseAll(String... endpoints) {
        String all = String.join(",", endpoints);
        // No message may show a password or an access token, and these can contain separators.
        if (all.contains("@") || all.contains("?")) {
            throw new IllegalArgumentException("an endpoint has a user or a query; expected http://HOST:PORT or https://HOST:PORT");
        }
        List<Endpoint> parsed = Arrays.stream(all.split(PADDING + "|[,;]"))
                .filter(endpoint -> !endpoint.isEmpty())
                .map(Endpoint::of)
                .toList();
        if (parsed.isEmpty()) {
            throw new IllegalArgumentException("no endpoints: name at least one node as http://HOST:PORT");
        }
        return parsed;
    }

    private static Endpoint of(String endpoint) {
        int mark = endpoint.indexOf("://");
        String scheme = mark < 0 ? null : endpoint.substring(0, mark).toLowerCase(Locale.ROOT);
        String authority = endpoint.substring(mark < 0 ? 0 : mark + 3).replaceAll("/+$", "");
        boolean hasPort = authority.lastIndexOf(':') > authority.lastIndexOf(']');
        String host = hasPort ? authority.substring(0, authority.lastIndexOf(':')) : authority;
        String port = hasPort ? authority.substring(host.length() + 1) : "https".equals(scheme) ? "443" : "7101";
        if (scheme != null && !scheme.matches("https?") || !host.matches("[\\p{Alnum}._~-]+|\\[[\\p{XDigit}:.]+]")
                || !port.matches("[0-9]{1,5}") || Integer.parseInt(port) < 1 || Integer.parseInt(port) > 65535) {
            throw new IllegalArgumentException("'" + endpoint
                    + "' is not the address of a node; expected http://HOST:PORT or https://HOST:PORT");
        }
        return new Endpoint(scheme, host, Integer.parseInt(port));
    }

    /** Whether both can mean the same node. An endpoint without a scheme matches either scheme. */
    boolean matches(Endpoint other) {
        return host.equalsIgnoreCase(other.host) && port == other.port
                && (scheme == null || other.scheme == null || scheme.equals(other.scheme));
    }

    /** Decides without DNS, whose answer could change. */
    boolean isLoopback() {
        return host.matches("(?i)localhost|127(\\.(25[0-5]|2[0-4][0-9]|1?[0-9]?[0-9])){3}|\\[::1]");
    }
}
