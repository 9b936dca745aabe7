package palisade.client;

import java.util.Map;

/**
 * What happened to a lock.
 *
 * @param type such as {@code granted} or {@code released}; the reference of the HTTP API lists all types
 * @param lock the name of the lock
 * @param position the event's place in the order of all events, for {@link Watch#after}
 * @param owner the owner of the lease that was queued or got the lock; null for other events
 * @param token the fencing token; 0 for events of the queue
 * @param reason why the wait ended or the holder no longer has the lock; may be null
 */
public record Event(String type, String lock, String position, String owner, long token, String reason) {
    static Event of(Map<String, Object> data) {
        return new Event(Json.text(data, "type"), Json.text(data, "lock"), Json.text(data, "position"),
                Json.text(data, "owner"), Json.number(data, "token"), Json.text(data, "reason"));
    }
}
