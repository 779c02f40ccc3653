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
 * <p>tests/clients/README.md describes its input and output.
 */
public final class Runner {
    public static void main(String[] args) {
        PrintStream replies = System.out;
        // A client may log to stdout.
        System.setOut(System.err);
        try {
            Object recipes = Class.forName(args[0]).getConstructor(String.class, String.class).newInstance(args[1], args[2]);
            replies.println("ready");
            BufferedReader input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
            for (String line = input.readLine(); line != null; line = input.readLine()) {
                String[] words = line.split(" ");
                new Thread(() -> replies.println(call(recipes, words))).start();
            }
        } catch (Throwable failure) {
            failure.printStackTrace();
            System.exit(1);
        }
        // The client's threads would keep the process alive.
        System.exit(0);
    }

    private static String call(Object recipes, String[] words) {
        boolean hasTime = words.length > 2;
        Class<?>[] types = hasTime ? new Class<?>[] {String.class, Instant.class} : new Class<?>[] {String.class};
        Object[] values = hasTime ? new Object[] {words[1], Instant.ofEpochMilli(Long.parseLong(words[2]))} : new Object[] {words[1]};
        try {
            Method method = recipes.getClass().getDeclaredMethod(words[0], types);
            method.setAccessible(true);
            Object value = method.invoke(recipes, values);
            return value == null ? "returned" : "returned " + value;
        } catch (InvocationTargetException failure) {
            StringBuilder text = new StringBuilder("threw");
            for (Throwable cause = failure.getCause(); cause != null; cause = cause.getCause()) {
                text.append(' ').append(cause);
            }
            return text.toString().replace('\n', ' ');
        } catch (ReflectiveOperationException failure) {
            return "threw " + failure;
        }
    }
}
