import java.text.ParseException;
import java.time.Instant;
import java.time.ZoneId;
import java.util.Arrays;
import java.util.Date;
import java.util.TimeZone;
import java.util.function.LongUnaryOperator;
import java.util.stream.LongStream;
import org.springframework.scheduling.support.CronExpression;

/** Takes a zone, a time and rules. Prints each rule's next four times in Quartz and Spring, or null if it is invalid there. */
public final class NextTimes {
    public static void main(String[] args) {
        ZoneId zone = ZoneId.of(args[0]);
        long afterMs = Long.parseLong(args[1]);
        for (String rule : Arrays.copyOfRange(args, 2, args.length)) {
            System.out.println("[" + quartz(rule, zone, afterMs) + "," + spring(rule, zone, afterMs) + "]");
        }
    }

    private static String quartz(String rule, ZoneId zone, long afterMs) {
        try {
            org.quartz.CronExpression cron = new org.quartz.CronExpression(rule);
            cron.setTimeZone(TimeZone.getTimeZone(zone));
            return times(afterMs, ms -> cron.getTimeAfter(new Date(ms)).getTime());
        } catch (ParseException e) {
            return null;
        }
    }

    private static String spring(String rule, ZoneId zone, long afterMs) {
        if (!CronExpression.isValidExpression(rule)) return null;
        CronExpression cron = CronExpression.parse(rule);
        return times(afterMs, ms -> cron.next(Instant.ofEpochMilli(ms).atZone(zone)).toInstant().toEpochMilli());
    }

    private static String times(long afterMs, LongUnaryOperator next) {
        return Arrays.toString(LongStream.iterate(afterMs, next).skip(1).limit(4).toArray());
    }
}
