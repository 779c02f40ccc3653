package recipes;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.nio.charset.StandardCharsets;
import java.time.Instant;

/**
 * Calls the recipes of docs/guide/named-messages.md: {@code Runner CLASS NAMESRV TOPIC}.
 *
 * <p>It prints {@code ready}, then reads lines of the form {@code METHOD ID [EPOCH_MS]} until stdin closes.
 * The reply to each is {@code returned [VALUE]} or {@code threw EXCEPTION}.
 */
public final class Runner {
    public static void main(String[] args) {
        PrintStream replies = System.out;
        // Spring Boot logs to stdout.
        System.setOut(System.err);
        try {
            Object recipes = Class.forName(args[0]).getConstructor(String.class, String.class).newInstance(args[1], args[2]);
            replies.println("ready");
            BufferedReader input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
            for (String line = input.readLine(); line != null; line = input.readLine()) {
                replies.println(call(recipes, line.split(" ")));
            }
        } catch (Throwable failure) {
            failure.printStackTrace();
            System.exit(1);
        }
        // The client's threads would keep the process alive.
        System.exit(0);
    }

    private static String call(Object recipes, String[] words) throws ReflectiveOperationException {
        boolean hasTime = words.length > 2;
        Class<?>[] types = hasTime ? new Class<?>[] {String.class, Instant.class} : new Class<?>[] {String.class};
        Object[] values = hasTime ? new Object[] {words[1], Instant.ofEpochMilli(Long.parseLong(words[2]))} : new Object[] {words[1]};
        Method method = recipes.getClass().getDeclaredMethod(words[0], types);
        method.setAccessible(true);
        try {
            Object value = method.invoke(recipes, values);
            return value == null ? "returned" : "returned " + value;
        } catch (InvocationTargetException failure) {
            StringBuilder text = new StringBuilder("threw");
            for (Throwable cause = failure.getCause(); cause != null; cause = cause.getCause()) {
                text.append(' ').append(cause);
            }
            return text.toString().replace('\n', ' ');
        }
    }
}
