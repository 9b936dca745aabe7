package palisade.client;

import java.net.URLDecoder;
import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.function.Predicate;
import java.util.stream.Collectors;

/**
 * What a request asks. A faulty proxy, or a connection that is out of step, can deliver the reply to another request. A
 * client that believes such a reply holds a lock that somebody else was granted.
 */
final class Question {
    /** The fields that a successful reply of each route has. */
    private static final Map<String, List<String>> FIELDS = Map.ofEntries(
            Map.entry("/v1/acquire", List.of("lease_id", "request_id", "granted", "locks")),
            Map.entry("/v1/start", List.of("lease_id", "request_id", "granted", "locks")),
            Map.entry("/v1/finish", List.of("token", "result")),
            Map.entry("/v1/history", List.of("lock", "holds")),
            Map.entry("/v1/leases", List.of("lease_id", "lease")),
            Map.entry("/v1/renew", List.of("position")),
            Map.entry("/v1/update", List.of("lock")),
            Map.entry("/v1/leases/revoke", List.of("lease_id", "was_live")),
            Map.entry("/v1/cancel", List.of("result")),
            Map.entry("/v1/locks", List.of("lock", "holders")),
            Map.entry("/v1/fence", List.of("lock", "token", "verdict")));

    private final String route;
    private final Map<String, Object> asked;
    /** What a successful reply must meet, if the request alone does not say it. */
    Predicate<Map<String, Object>> condition = reply -> true;

    Question(String path, Map<String, Object> body) {
        String[] parts = path.split("\\?", 2);
        route = parts[0];
        asked = body != null ? body : Arrays.stream(parts[1].split("&"))
                .map(field -> field.split("=", 2))
                .collect(Collectors.toMap(field -> field[0], field -> URLDecoder.decode(field[1], StandardCharsets.UTF_8)));
    }

    /** Whether the reply belongs to the request. An error belongs to it unless the error names other ids. */
    boolean isAnsweredBy(Map<String, Object> reply) {
        String secret = Json.text(asked, "lease");
        if (differs(reply.get("lease"), secret) || differs(reply.get("request_id"), asked.get("request_id"))
                || differs(reply.get("lease_id"), secret == null ? null : Lease.idOf(secret))
                || (route.equals("/v1/update") || route.equals("/v1/finish")) && differs(reply.get("token"), asked.get("token"))) {
            return false;
        }
        if (Boolean.FALSE.equals(reply.get("granted"))) {
            return route.equals("/v1/acquire") || route.equals("/v1/start");
        }
        if (reply.containsKey("code")) {
            return true;
        }
        return reply.keySet().containsAll(FIELDS.get(route)) && condition.test(reply) && switch (route) {
            case "/v1/acquire" -> isGrantedBy(tokensOf(reply.get("locks")).keySet());
            case "/v1/start" -> tokensOf(reply.get("locks")).keySet().equals(Set.of(asked.get("lock")))
                    && asked.containsKey("once") == (Json.number(reply, "attempt") > 0);
            case "/v1/finish" -> asked.get("token").equals(reply.get("token")) && asked.get("result").equals(reply.get("result"));
            case "/v1/history" -> asked.get("lock").equals(reply.get("lock"));
            case "/v1/locks" -> asked.get("name").equals(reply.get("lock"));
            case "/v1/fence" -> asked.get("lock").equals(reply.get("lock"))
                    && asked.get("token").equals(String.valueOf(reply.get("token")));
            // The answers to reads name a lock too.
            case "/v1/update" -> !reply.containsKey("holders") && !reply.containsKey("verdict");
            default -> true;
        };
    }

    /** Whether these are all locks of the request, or one if it wants only one, and no others. */
    private boolean isGrantedBy(Set<String> granted) {
        if (asked.get("one_of") instanceof List<?> names) {
            return granted.size() == 1 && names.containsAll(granted);
        }
        return granted.equals(
                Json.objects(asked.get("locks")).stream().map(lock -> lock.get("name")).collect(Collectors.toSet()));
    }

    /** The fencing token of each lock in the {@code locks} of a grant, or in the {@code holds} of a renewal. */
    static Map<String, Long> tokensOf(Object holds) {
        Map<String, Long> tokens = new HashMap<>();
        Json.objects(holds).forEach(hold -> tokens.put(Json.text(hold, "lock"), Json.number(hold, "token")));
        return tokens;
    }

    static boolean differs(Object named, Object own) {
        return named != null && !named.equals(own);
    }

    /** Whether {@code position} is later than {@code earlier}, which may be null. */
    static boolean isLater(String position, String earlier) {
        return earlier == null || position != null && Arrays.compare(numbers(position), numbers(earlier)) > 0;
    }

    private static long[] numbers(String position) {
        String[] parts = position.split("\\.");
        long[] numbers = new long[parts.length];
        for (int at = 0; at < parts.length; at++) {
            numbers[at] = Long.parseLong(parts[at]);
        }
        return numbers;
    }
}
