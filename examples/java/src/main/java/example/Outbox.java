package example;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.HashMap;
import java.util.Map;
import tools.jackson.core.JacksonException;
import tools.jackson.databind.SerializationFeature;
import tools.jackson.databind.json.JsonMapper;

/** Sends jobs within database transactions (docs/outbox.md). */
public final class Outbox {
    // By default, Jackson would write {} for a body whose fields it cannot see.
    private static final JsonMapper JSON = JsonMapper.builder().enable(SerializationFeature.FAIL_ON_EMPTY_BEANS).build();

    private Outbox() {}

    /**
     * Inserts a job into the outbox table. The job is sent at least once if the connection's transaction commits, and
     * never otherwise.
     *
     * @param message the fields of a line of {@code leasemq send --format jsonl}, such as body, tag and order_key. A body
     *     that is a string or bytes is sent unchanged, and any other body as JSON.
     * @throws IllegalArgumentException if the message cannot be encoded as JSON
     */
    public static void add(Connection connection, String topic, Map<String, ?> message) throws SQLException {
        String json = encode(message);
        try (var insert = connection.prepareStatement("INSERT INTO leasemq_outbox (topic, message) VALUES (?, ?)")) {
            insert.setString(1, topic);
            insert.setString(2, json);
            insert.executeUpdate();
        }
    }

    private static String encode(Map<String, ?> message) {
        var fields = new HashMap<String, Object>(message);
        if (fields.get("body") instanceof byte[]) { // Jackson writes bytes in base64
            fields.put("body_base64", fields.remove("body"));
        }
        try {
            return JSON.writeValueAsString(fields);
        } catch (JacksonException e) {
            throw new IllegalArgumentException("the message is not JSON", e);
        }
    }
}
