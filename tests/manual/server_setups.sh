# shellcheck shell=bash
# The examples of `serve`, and the commands that need one of those setups.

# The flags that "..." stands for.
readonly OTHER_FLAGS="--namesrv 10.0.0.1:9876 --data-dir /var/lib/$NAME"

# The servers accept both plaintext and TLS.
start_cluster_with_tls() {
    local home=$WORK/$HOST/home
    shell 'openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=ca -keyout ca_rsa_private.pem -out ca.pem
        openssl req -newkey rsa:2048 -nodes -subj /CN=server -keyout server.key -out server.csr'
    run guide/tls.md 'openssl x509' 10.0.0.2 10.0.0.1
    local -x JAVA_TOOL_OPTIONS="-Dtls.test.mode.enable=false -Dtls.server.certPath=$home/server.pem -Dtls.server.keyPath=$home/server.key"
    start_rocketmq
    start_broker "$RELEASE" "$WORK/other" 10931 9876 broker-b brokerIP1=10.0.0.1 autoCreateTopicEnable=false
    OTHER_BROKER=${STARTED_PIDS[-1]}
}

start_cluster_with_acl() {
    mkdir -p "$WORK/acl/conf"
    echo 'accounts: [{accessKey: timer-proxy, secretKey: secret-of-the-proxy, admin: true, defaultTopicPerm: PUB}]' \
        >"$WORK/acl/conf/plain_acl.yml"
    start_name_server "$RELEASE" "$WORK/acl-namesrv" 9886
    start_broker "$RELEASE" "$WORK/acl" 10941 9886 broker-a brokerIP1=10.0.0.1 aclEnable=true
}

test_server_setups() {
    test_single_proxy
    test_retries_and_quotas
    test_security
    test_peers
    test_journal
    stop_proxy
    HOST=10.0.0.8 stop_proxy
}

test_single_proxy() {
    run guide/install.md 'check --namesrv'
    serve guide/install.md 'serve'
    run guide/migration.md 'redirect' rmq5-broker-0 broker-b
    run guide/migration.md 'import'
    expect_pending 1

    serve guide/rollout.md 'serve' /tmp/dry-run dry-run
    # The send reports that its message was not held.
    shell "$NAME send --topic Orders --delay 30m || true"
    run guide/rollout.md 'proxy observed'
    expect Orders
    run guide/rollout.md 'audit' "$NAME" "! $NAME"
    expect '^10\.0\.0\.7'

    shell 'mkdir rocketmq; echo 10.0.0.1:9876 >rocketmq/nsaddr; python3 -m http.server 8080 &>/dev/null &'
    await 'curl 127.0.0.1:8080/rocketmq/nsaddr' 9876
    serve reference/deployment.md 'nsaddr' jmenv.tbsite.net 127.0.0.1 ... "--data-dir /var/lib/$NAME"
    send_order
}

test_retries_and_quotas() {
    serve guide/retries-and-quotas.md '--retry-delays' ... "$OTHER_FLAGS"
    expect 'pay-notify=15s 1m 30m 6h 1d'
    # The interop tests have the consumers whose retries would be listed.
    run guide/retries-and-quotas.md 'list --topic'
    expect none

    serve guide/retries-and-quotas.md '--max-pending' ... "$OTHER_FLAGS"
    send_order
    shell "$NAME topics"
    expect 'Orders.* 20000000'
    run guide/retries-and-quotas.md 'quota Orders'
    expect 'limit: 30000000'
}

test_security() {
    run guide/tls.md 'openssl req'
    serve guide/tls.md 'serve --namesrv'
    await 'curl 127.0.0.1:9878/ready' '"ready":true'
    shell 'openssl s_client -connect 127.0.0.1:9877 -CAfile proxy.pem -verify_ip 10.0.0.7 -verify_return_error'

    start_cluster_with_acl
    shell "mkdir /etc/rocketmq; cp -r $WORK/acl/conf /etc/rocketmq; umask 077; echo secret-of-the-proxy >/etc/rocketmq/timer-proxy.secret"
    serve guide/acl.md 'serve' 9876 9886
    shell "! $NAME send --topic Orders --delay 30m"
    expect accessKey
    send_order --access-key timer-proxy --secret-key-file /etc/rocketmq/timer-proxy.secret
}

test_peers() {
    local token=token-of-the-shop
    take guide/acl.md 'full TOKEN' TOKEN token-of-the-support TOKEN token-of-the-operators TOKEN $token |
        tee "$WORK"/10.0.0.{7,8}/home/tokens >/dev/null
    chmod 600 "$WORK"/10.0.0.{7,8}/home/tokens
    shell "echo ROCKETMQ_TIMER_PROXY_ADMIN_TOKEN_FILE=\$PWD/tokens >>/etc/default/$NAME"
    HOST=10.0.0.8 start_proxy "$NAME serve --admin 0.0.0.0:9878 --peers 10.0.0.7:9878 --admin-token-file tokens $OTHER_FLAGS"
    serve guide/high-availability.md 'serve --admin' ... "$OTHER_FLAGS"
    HOST=10.0.0.8 send_order
    run guide/acl.md 'curl' "\$TOKEN" $token
    expect '"outcome":"never"'
    expect '"complete":true'
    send_order
    local cancel_all
    cancel_all=$(take guide/cancel.md '--all')
    shell "$cancel_all --json | jq -r .confirm || test \$? = 1"
    shell "$cancel_all --confirm $(<"$OUTPUT")"
    expect '^outcomes: [0-9]+ never$'
    expect_pending 0

    run reference/http-api.md 'curl -H' "\$TOKEN" $token
    run reference/http-api.md 'generate' openapi-generator-cli "$(jars_dir openapi)/openapi-generator-cli-*"
    shell 'ls client/pom.xml'

    send_order
    run guide/migration.md 'evacuate'
    await "$NAME list" '10\.0\.0\.8'
    HOST=10.0.0.8 stop_proxy
    restart_proxy "$NAME serve --admin 0.0.0.0:9878 --admin-token-file tokens $OTHER_FLAGS"
    run guide/high-availability.md '--remove' ADDRESS 10.0.0.8:9878
    expect '^removed: 10.0.0.8:9878'
}

test_journal() {
    local tool
    tool="java -Duser.home=. -cp '$(jars_dir "$RELEASE")/*' org.apache.rocketmq.tools.command.MQAdminStartup"
    write_log_config "$WORK/tools" tools
    run guide/journal.md 'mqadmin' mqadmin "ROCKETMQ_HOME=$WORK/tools $tool" BROKER_ADDRESS 10.0.0.1:10911
    expect success

    serve guide/journal.md 'serve --name' ... "$OTHER_FLAGS"
    await 'curl 127.0.0.1:9878/ready' '"ready":true'
    send_order
    # The pair recovers that message, although both directories are empty.
    HOST=10.0.0.8 start_proxy "$NAME serve --group a=10.0.0.7,b=10.0.0.8 --name b --admin-token-file tokens $OTHER_FLAGS"
    serve guide/high-availability.md 'serve --group' ... "$OTHER_FLAGS"
    shell "echo ROCKETMQ_TIMER_PROXY_ADMIN=10.0.0.7:9878 >>/etc/default/$NAME"
    await "$NAME find order-4711" '^state +pending'
    await 'curl 10.0.0.7:9878/ready' '"ready":true'
    run guide/journal.md 'status'
    expect '^a .* owner'

    stop_process "$OTHER_BROKER" KILL
    run guide/journal.md '--force'
    expect broker-a
}
