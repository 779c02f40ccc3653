# shellcheck shell=bash
# The examples that install the proxy.

# Leaves the service running on 10.0.0.7.
test_installation() {
    run guide/install.md 'apt install'
    take guide/settings.md 'RUST_LOG' >"$WORK/settings"
    # Later examples replace this proxy's directory, and expect no recovery.
    echo ROCKETMQ_TIMER_PROXY_JOURNAL=false >>"$WORK/settings"
    shell "cp $WORK/settings /etc/default/$NAME"
    run guide/install.md 'proxy check'
    expect '^ok .*10\.0\.0\.2:9876'
    run guide/install.md 'systemctl start'
    run guide/upgrade.md 'apt install' "${NAME}_NEW" "new/${NAME}_*"
    expect 'Setting up .*\+next'
    run guide/troubleshooting.md 'status'
    expect '^0 messages are pending'

    # Debian has no yum, and its RPM database is empty.
    HOST=10.0.0.8 run guide/install.md 'yum install' 'yum install' 'rpm --install --nodeps --force-debian'
    expect '^Set ROCKETMQ_TIMER_PROXY_NAMESRV'
    run reference/deployment.md 'sha256sum'
    shell "$NAME-*/bin/$NAME --version"
}

# The guide has these commands in its text.
test_removal() {
    shell "apt purge -y $NAME; test ! -e /usr/bin/$NAME; test -e /var/lib/$NAME/FORMAT"
    HOST=10.0.0.8 shell "rpm --erase --force-debian $NAME; test ! -e /usr/bin/$NAME; test -e /var/lib/$NAME/FORMAT"
}
