# shellcheck shell=bash
# The examples that need no running proxy.

test_tools() {
    test_benchmarks
    run README.md 'quickstart.sh' ./deploy/quickstart.sh \
        "ROCKETMQ_TIMER_PROXY_CACHE=$CACHE $ROOT/deploy/quickstart.sh --binary /usr/bin/$NAME"
    HOST=10.0.0.9 test_source_installation
}

# With small sizes. Each fails if a message is early or lost.
test_benchmarks() {
    local -a quick=(' bench ' ' bench --quick --messages 200 ')
    run guide/capacity.md 'bench --data-dir' "${quick[@]}"
    run guide/capacity.md 'bench pending' "${quick[@]}" 1000000 2000
    run guide/capacity.md 'bench mixed' "${quick[@]}" ' reclaim ' ' reclaim --pending 2000 '
    run guide/capacity.md 'bench names' "${quick[@]}"
    run guide/capacity.md 'bench cancel' "${quick[@]}" 1000000 2000
}

# A debug build, because an optimized one takes a quarter of an hour.
test_source_installation() {
    run reference/deployment.md 'apt install'
    run reference/deployment.md 'cargo install' \
        ROCKSDB_LIB_DIR "cd $ROOT; CARGO_HOME=${CARGO_HOME:-$HOME/.cargo} RUSTUP_HOME=${RUSTUP_HOME:-$HOME/.rustup} ROCKSDB_LIB_DIR" \
        --locked "--locked --offline --debug --root /usr --target-dir $CARGO_TARGET_DIR"
    shell 'mkdir -p /etc/bash_completion.d'
    run reference/deployment.md 'completions'
    shell "source /etc/bash_completion.d/$NAME; complete -p $NAME"
    run reference/deployment.md 'man -l'
    expect SYNOPSIS
}
