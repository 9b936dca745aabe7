package palisade.client;

import java.time.Duration;
import java.util.Map;

/**
 * Who holds a lock.
 *
 * @param owner a name that shows people who holds the lock; may be null
 * @param value what the holder publishes, such as its address; may be null
 * @param token the fencing token
 * @param mode {@code exclusive}, {@code shared} or {@code permits}
 * @param age the time since the grant
 * @param remaining how long others must wait for the lock if the holder does not renew its lease
 */
public record Holder(String owner, String value, long token, String mode, Duration age, Duration remaining) {
    static Holder of(Map<String, Object> view) {
        return new Holder(Json.text(view, "owner"), Json.text(view, "value"), Json.number(view, "token"),
                Json.text(view, "mode"), Duration.ofMillis(Json.number(view, "age_ms")),
                Duration.ofMillis(Json.number(view, "remaining_ms")));
    }
}
