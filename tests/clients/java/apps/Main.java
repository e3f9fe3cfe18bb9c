package apps;

import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.nio.charset.StandardCharsets;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import tools.jackson.databind.json.JsonMapper;

/** Runs all Java applications in one process. {@code drivers.py} describes its input and output. */
public final class Main {
    /** A request. Only the action {@code open} has a client. */
    record Request(int id, String action, String key, Client client) {}

    /** The library that an application uses, and how it connects. */
    record Client(String library, String mode, List<String> addresses, Map<String, String> settings) {}

    interface Application {
        Object run(String action, String key) throws Exception;

        void close();
    }

    private final Map<Integer, Application> applications = new HashMap<>();

    private Object answer(Request request) throws Exception {
        switch (request.action()) {
            case "open" -> applications.put(request.id(), open(request.client()));
            case "close" -> applications.remove(request.id()).close();
            default -> {
                return applications.get(request.id()).run(request.action(), request.key());
            }
        }
        return true;
    }

    private static Application open(Client client) throws ReflectiveOperationException {
        return client.library().equals("Redisson") ? new RedissonApplication(client) : new WebApplication(client);
    }

    public static void main(String[] arguments) throws IOException {
        PrintStream replies = System.out;
        // The libraries log to the standard output.
        System.setOut(System.err);
        var json = new JsonMapper();
        var main = new Main();
        var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            Map<String, Object> reply;
            try {
                reply = Map.of("result", main.answer(json.readValue(line, Request.class)));
            } catch (Exception error) {
                error.printStackTrace();
                reply = Map.of("error", error.toString());
            }
            replies.println(json.writeValueAsString(reply));
        }
        System.exit(0);
    }
}
