package palisade.client;

import java.net.InetSocketAddress;
import java.net.URI;
import java.net.URISyntaxException;
import java.net.URLDecoder;
import java.net.http.HttpClient;
import java.nio.charset.StandardCharsets;
import java.util.Base64;
import java.util.LinkedHashMap;
import java.util.Locale;
import java.util.Map;
import java.util.Set;
import java.util.regex.Pattern;

/**
 * The checked options for proxies and gateways. {@code proxy} may be null. {@code pathPrefix} is empty or begins with a
 * slash. No error shows a password or a header's value.
 */
record HttpOptions(InetSocketAddress proxy, Map<String, String> headers, String pathPrefix) {
    private static final Set<String> RESERVED_HEADERS = Set.of("host", "content-length", "content-type",
            "transfer-encoding", "connection", "expect", "upgrade", "palisade-timeout-ms", Exchange.NONCE_HEADER);
    private static final Pattern NEEDS_ESCAPE = Pattern.compile("%(?!\\p{XDigit}{2})|[^\\w.~!$&'()*+,;=:@%/-]");

    static HttpOptions of(PalisadeClient.Builder options, boolean hasToken) {
        checkCombinations(options);
        Map<String, String> headers = new LinkedHashMap<>(Map.of("user-agent", "palisade-java/0.8.0"));
        options.headers.forEach((name, value) -> headers.put(checkHeader(name, value, hasToken), value));
        InetSocketAddress proxy = null;
        if (options.proxy != null) {
            URI url = parseProxy(options.proxy);
            proxy = InetSocketAddress.createUnresolved(url.getHost(), url.getPort());
            if (url.getRawUserInfo() != null && headers.put("proxy-authorization", basic(url)) != null) {
                throw new IllegalArgumentException(
                        "headers: proxy-authorization cannot be set if the proxy has a user");
            }
        }
        return new HttpOptions(proxy, headers, parsePathPrefix(options.pathPrefix));
    }

    /** Returns the headers of a request, except those that belong to its connection or say its length. */
    Map<String, String> headersOf(Transport.Request request) {
        Map<String, String> all = new LinkedHashMap<>(headers);
        all.putAll(request.headers());
        if (request.body() != null) {
            all.put("content-type", "application/json");
        }
        return all;
    }

    private static void checkCombinations(PalisadeClient.Builder options) {
        HttpClient client = options.httpClient;
        if (client != null || options.sslContext != null) {
            String given = client != null ? "httpClient" : "sslContext";
            refuseIf(options.ca != null, "ca", given);
            refuseIf(options.certificate != null, "certificate", given);
            refuseIf(options.key != null, "key", given);
        }
        refuseIf(options.proxy != null && options.isDirect, "proxy", "noProxy");
        if (client == null) {
            return;
        }
        refuseIf(options.sslContext != null, "sslContext", "httpClient");
        refuseIf(options.proxy != null, "proxy", "httpClient");
        refuseIf(options.isDirect, "noProxy", "httpClient");
        if (client.followRedirects() != HttpClient.Redirect.NEVER) {
            throw new IllegalArgumentException("httpClient: it must not follow redirects");
        }
    }

    private static void refuseIf(boolean isRefused, String option, String other) {
        if (isRefused) {
            throw new IllegalArgumentException("the option " + option + " cannot be used together with " + other);
        }
    }

    /** Returns the name in lower case. */
    private static String checkHeader(String name, String value, boolean hasToken) {
        if (name == null || !name.matches("[\\w!#$%&'*+.^`|~-]+")) {
            // The name is not shown, because it may be a whole line with the value.
            throw new IllegalArgumentException("headers: a name is empty, or has characters that HTTP does not allow");
        }
        String lowerCase = name.toLowerCase(Locale.ROOT);
        if (RESERVED_HEADERS.contains(lowerCase) || hasToken && lowerCase.equals("authorization")) {
            throw new IllegalArgumentException("headers: " + name + " cannot be set, because the client needs it");
        }
        if (value == null || !value.matches("[\\t -~]*")) {
            throw new IllegalArgumentException("headers: the value of " + name + " must be printable ASCII");
        }
        return lowerCase;
    }

    private static URI parseProxy(String text) {
        try {
            URI url = new URI(text);
            if ("http".equalsIgnoreCase(url.getScheme()) && url.getHost() != null && url.getPort() >= 1
                    && url.getPort() <= 65535 && url.getRawPath().matches("/?") && url.getRawQuery() == null
                    && url.getRawFragment() == null) {
                return url;
            }
        } catch (URISyntaxException showsThePassword) {
            // The error below says enough.
        }
        throw new IllegalArgumentException("proxy: expected http://HOST:PORT or http://USER:PASSWORD@HOST:PORT, with"
                + " special characters of the password written as %XX");
    }

    private static String basic(URI proxy) {
        String user = URLDecoder.decode(proxy.getRawUserInfo().replace("+", "%2B"), StandardCharsets.UTF_8);
        String pair = user.contains(":") ? user : user + ":";
        return "Basic " + Base64.getEncoder().encodeToString(pair.getBytes(StandardCharsets.UTF_8));
    }

    private static String parsePathPrefix(String text) {
        if (text == null || text.matches("/?")) {
            return "";
        }
        String path = text.replaceAll("^/|/\\z", "");
        for (String segment : path.split("/", -1)) {
            if (segment.matches("(?i)(\\.|%2e){0,2}") || !segment.matches("[^?#\\p{Z}\\p{Cc}]*")) {
                throw new IllegalArgumentException("pathPrefix: expected a path such as /locks, without ?, #, spaces,"
                        + " control characters, and segments that are empty, . or ..");
            }
        }
        return "/" + NEEDS_ESCAPE.matcher(path).replaceAll(found -> PalisadeClient.encoded(found.group()));
    }
}
