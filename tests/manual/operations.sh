# shellcheck shell=bash
# The commands of operators, at the service on 10.0.0.7. They leave it stopped.

test_operations() {
    test_cancels
    test_names_and_expiry
    test_traffic_control
    test_backup
}

send_order() {
    shell "$NAME send --topic Orders --keys order-4711 --tag close --delay 30m $*"
}

test_cancels() {
    run guide/send.md 'send --topic'
    run guide/cancel.md 'find'
    expect ' pending '
    shell "$NAME cancel --topic Orders --to 1h 2>&1 || test \$? = 1"
    expect '--confirm'
    shell "$NAME list --json | jq -r '.messages[0].id'"
    run guide/cancel.md 'reschedule' ID "$(<"$OUTPUT")"
    expect moved
    run guide/cancel.md '--tag close'
    expect_pending 0
    send_order
    run README.md 'curl'
    expect '"outcome":"never"'
    expect_pending 0
    send_order
    shell 'echo order-4711 >names.txt'
    run reference/http-api.md '@names.txt'
    expect_pending 0
}

expect_pending() {
    shell "$NAME list --json | jq '[.messages[]] | length'"
    expect "^$1\$"
}

test_names_and_expiry() {
    send_order --name payment-timeout:4711
    send_order --name payment-timeout:4711
    run guide/named-messages.md 'find --name'
    expect ' pending '
    run guide/named-messages.md 'cancel --topic'
    expect_pending 0
    run guide/named-messages.md '--state replaced'
    expect Orders

    run guide/traffic-control.md 'pause'
    shell "$NAME send --topic Orders --keys late --delay 1s --expire 1s"
    shell "$NAME send --topic Orders --keys waiting --delay 3s"
    await "$NAME find waiting" '^state +overdue'
    run guide/cancel.md '--state overdue'
    expect waiting
    run guide/traffic-control.md 'resume'
    await "$NAME find waiting" '^state +delivered'
    await "$NAME find late" '^state +expired'
    run guide/named-messages.md '--state expired'
    expect late
    run guide/named-messages.md 'proxy expired'
    expect '^Orders +1 '
    run guide/named-messages.md '--deliver'
    expect 'queued for delivery: 1'
}

test_traffic_control() {
    run guide/traffic-control.md 'rate Orders 100'
    expect 100
    run guide/traffic-control.md 'rate Orders off'
    run guide/traffic-control.md 'broker-b broker-a'
    expect broker-a
    run guide/traffic-control.md 'broker-b off'
}

test_backup() {
    send_order
    run guide/backup.md 'export'
    run guide/high-availability.md 'systemctl stop'
    run guide/backup.md 'inspect' DIR "/var/lib/$NAME"
    expect '^ +1 .* Orders broker-a'
    run guide/backup.md 'verify' DIR "/var/lib/$NAME"
    serve README.md 'serve'
    run guide/backup.md 'import'
    expect_pending 1
    stop_proxy
}
