package palisade.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.util.ArrayList;
import java.util.Arrays;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;

class JsonTest {
    @Test
    void values_are_read_and_written_unchanged() {
        Map<String, Object> object = new LinkedHashMap<>();
        object.put("text", "\"quoted\" \\ \n\t\u0001 \u00fc \ud83d\ude00 /");
        object.put("largest", 9007199254740991L);
        object.put("list", new ArrayList<>(Arrays.asList(1L, -2.5, true, false, null, List.of(), Map.of())));
        assertEquals(object, Json.read(Json.write(object)));
    }

    @Test
    void spaces_escapes_and_every_kind_of_number_are_read() {
        assertEquals(Map.of("a", Arrays.asList("\u00e9/\b\f\r", 0L, 100.0, null), "b", Map.of()),
                Json.read(" { \"a\" : [ \"\\u00e9\\/\\b\\f\\r\" , 0 , 1E+2 , null ] ,\r\n\t\"b\":{ } } "));
    }

    @Test
    void an_unpaired_surrogate_is_escaped() {
        assertEquals("\"\\ud83d\"", Json.write("\ud83d"));
    }

    @Test
    void what_is_not_json_is_refused() {
        for (String wrong : List.of("", "{", "[1,]", "[1 2]", "{\"a\" 1}", "{a:1}", "\"a", "\"\\x\"", "\"\\u12g4\"", "tru", "1 2",
                "NaN", "-", "1e", "\"\n\"", "99999999999999999999", "{\"a\":1,}", "[".repeat(100_000))) {
            assertThrows(IllegalArgumentException.class, () -> Json.read(wrong), wrong);
        }
        assertEquals(Map.of(), Json.readObject("<html>Welcome</html>"));
        assertEquals(Map.of(), Json.readObject("[1]"));
    }
}
