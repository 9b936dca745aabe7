package palisade.client;

import java.net.URLDecoder;
import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.stream.Collectors;

/**
 * What a request asks. A faulty proxy, or a connection that is out of step, can deliver the reply to another request. A
 * client that believes such a reply holds a lock that somebody else was granted.
 */
final class Question {
    /** The fields that a successful reply of each route has. */
    private static final Map<String, List<String>> FIELDS = Map.of(
            "/v1/acquire", List.of("lease_id", "request_id", "granted", "locks"),
            "/v1/leases", List.of("lease_id", "lease"),
            "/v1/renew", List.of("lease_id", "holds"),
            "/v1/leases/revoke", List.of("lease_id", "was_live"),
            "/v1/cancel", List.of("result"),
            "/v1/locks", List.of("lock", "holders"),
            "/v1/fence", List.of("lock", "token", "verdict"));

    private final String route;
    private final Map<String, Object> asked;
    /** The position of an earlier reply, or null. Nothing else tells one renewal of a lease from the next. */
    String after;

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
                || differs(reply.get("lease_id"), secret == null ? null : Lease.idOf(secret))) {
            return false;
        }
        if (Boolean.FALSE.equals(reply.get("granted"))) {
            return route.equals("/v1/acquire");
        }
        if (reply.containsKey("code")) {
            return true;
        }
        return reply.keySet().containsAll(FIELDS.get(route)) && switch (route) {
            case "/v1/acquire" -> isGrantedBy(tokensOf(reply.get("locks")).keySet());
            case "/v1/locks" -> asked.get("name").equals(reply.get("lock"));
            case "/v1/fence" -> asked.get("lock").equals(reply.get("lock"))
                    && asked.get("token").equals(String.valueOf(reply.get("token")));
            default -> after == null || Arrays.compare(numbers(Json.text(reply, "position")), numbers(after)) > 0;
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

    private static boolean differs(Object named, Object own) {
        return named != null && !named.equals(own);
    }

    private static long[] numbers(String position) {
        return Arrays.stream(position.split("\\.")).mapToLong(Long::parseLong).toArray();
    }
}
