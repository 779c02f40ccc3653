# shellcheck shell=bash
# The client code of the manual. Each example runs inside a program of tests/clients/examples.

test_clients() {
    local jars
    jars=$(jars_dir "$RELEASE")
    shell "$NAME send --topic Orders --delay 0s"

    take README.md 'setNamesrvAddr' >"$WORK/send"
    run_client Plain.java "$jars" <"$WORK/send"
    expect_delayed_message
    # The same send with a name, and then the cancel.
    take README.md 'SCHEDULE_MODE' >"$WORK/name"
    { head -n -1 "$WORK/send" && sed '1a producer.send(message);' "$WORK/name"; } | run_client Plain.java "$jars"
    shell "$NAME find --name payment-timeout:4711"
    expect '^state +cancelled'
    shell "$NAME send --topic Orders --name payment-timeout:4712 --delay 2h"
    take reference/http-api.md 'HttpURLConnection' | run_client Plain.java "$jars"
    expect '"outcome":"moved"'
    expect_delayed_message
    take guide/send.md 'putUserProperty' | around_message | run_client Plain.java "$jars"
    expect_delayed_message

    jars=$(client_dir java5)/jars
    take reference/compatibility.md 'setDelayTimeSec(' | run_client Plain.java "$jars"
    expect_delayed_message
    take reference/compatibility.md 'putUserProperty' | around_message | run_client Plain.java "$jars"
    expect_delayed_message

    take reference/compatibility.md 'ONSFactory' | run_client Ons.java "$(client_dir ons)/jars"
    expect_delayed_message
    take reference/compatibility.md 'send_sync' | run_client python.py "$(client_dir python)"
    expect_delayed_message
    take reference/compatibility.md 'httpclient' | run_client node.js "$(client_dir node)/node_modules"
    expect_delayed_message
    test_series
}

test_series() {
    run guide/series.md '--repeat'
    run guide/series.md 'pause Orders'
    expect 'until resumed'
    run guide/series.md 'resume Orders'
    run guide/series.md 'skip Orders'
    run guide/series.md 'run Orders'
    run guide/series.md '--state series'
    expect 'MON-FRI'
    run guide/series.md 'cancel --topic'

    { echo 'producer.setNamesrvAddr("127.0.0.1:9877"); producer.start();' && take guide/series.md 'putUserProperty'; } |
        run_client Plain.java "$(jars_dir "$RELEASE")"
    expect_series
    take guide/series.md 'WithProperty' | run_client main.go "$ROOT/tests/clients/go"
    expect_series
    {
        echo 'producer = Producer("orders"); producer.set_namesrv_addr("127.0.0.1:9877"); producer.start()'
        take guide/series.md 'set_property'
    } | run_client python.py "$(client_dir python)"
    expect_series
}

# Exactly one series is pending, and it has the guide's rule. Cancels it.
expect_series() {
    shell "$NAME list --state series --json | jq -r '.messages | select(length == 1)[0].series.repeat'"
    expect 'MON-FRI$'
    shell "$NAME cancel --topic Orders --name daily-report"
}

# Completes Java code that only changes a message.
around_message() {
    echo 'producer.setNamesrvAddr("127.0.0.1:9877"); producer.start(); Message message = new Message("Orders", body);'
    cat
    echo 'producer.send(message);'
}

# run_client PROGRAM LIBRARIES: inserts the standard input into the program's template, and runs it.
run_client() {
    say "Running an example in $1"
    sed -e '/EXAMPLE/{r /dev/stdin' -e 'd}' "$ROOT/tests/clients/examples/$1.in" >"$WORK/$HOST/home/$1"
    case $1 in
        *.java) shell "javac -proc:none -cp '$2/*' $1; java -Duser.home=. -cp '.:$2/*' ${1%.java}" ;;
        *.py) shell "PYTHONPATH=$2 python3 $1" ;;
        *.go)
            env -C "$2" "GOMODCACHE=$CACHE/go" go build -modcacherw -o "$WORK/$HOST/home/example" "$WORK/$HOST/home/$1"
            shell ./example
            ;;
        *.js) shell "NODE_PATH=$2 node $1" ;;
    esac
}

# Exactly one message is pending, and it is due in 30 minutes. Cancels it.
expect_delayed_message() {
    shell "$NAME list --topic Orders --from 28m --to 30m --json | jq -r '.messages | select(length == 1)[0].id'"
    expect '^[0-9A-F]+$'
    shell "$NAME cancel $(<"$OUTPUT")"
}
