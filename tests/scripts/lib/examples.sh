# shellcheck shell=bash
# Reads the examples of the manual, and runs them on $HOST. Needs hosts.sh.
# An example is a fenced block, or one command of an indented block. Blocks marked "text" are formulas and diagrams.

HOST=10.0.0.7

# Writes each example to $WORK/examples/PAGE/LINE.
extract_examples() {
    local file dir
    for file in "$ROOT"/README.md "$ROOT"/docs/{guide,reference}/!(*.zh-CN).md; do
        dir=$WORK/examples/${file##"$ROOT"/?(docs/)}
        mkdir -p "$dir"
        awk -v dir="$dir" '
            function start() { close(out); out = sprintf("%s/%04d", dir, NR) }
            /^ *```/ { is_fenced = !is_fenced; is_text = /text$/; start(); next }
            is_fenced { if (!is_text) print > out; next }
            /^    / && !in_paragraph { if (!is_continued) start(); sub(/^ +/, ""); print > out; is_continued = /\\$/; next }
            { in_paragraph = NF > 0 }
        ' "$file"
    done
    # The walkthrough and the interop tests run the first three pages. The fourth is generated from the help.
    rm -r "$WORK"/examples/{guide/production,guide/spring-boot,reference/recipes,reference/cli}.md
    # The kubernetes suite has these steps, with the addresses of its own cluster.
    rm -r "$WORK/examples/guide/kubernetes.md"
    # The combination tests run these commands against Redis and MariaDB.
    rm -r "$WORK/examples/guide/cut-over.md"
    # The interop tests also run these recipes.
    grep -lE '^(void|class) ' "$WORK"/examples/guide/named-messages.md/* | xargs rm
    # CI runs this command.
    take README.md './tests/run.sh' >/dev/null
}

# take PAGE TEXT [PLACEHOLDER VALUE]...: prints the first unused example that contains TEXT, and marks it as used.
take() {
    local files example
    files=$(grep -lsF -- "$2" "$WORK/examples/$1"/*) || fail "$1 has no example with: $2"
    example=$(<"${files%%$'\n'*}")
    rm "${files%%$'\n'*}"
    shift 2
    while (($#)); do
        [[ $example == *"$1"* ]] || fail "there is no $1 in: $example"
        example=${example/"$1"/"$2"}
        shift 2
    done
    printf '%s\n' "$example"
}

assert_all_taken() {
    ! grep -r -m 1 '' "$WORK/examples" >&2 || fail "add a step for each of these examples to tests/manual"
}

# shell SCRIPT: it must succeed. Leaves what it prints in $OUTPUT.
shell() {
    OUTPUT=$WORK/output.log
    on "$HOST" "export LANG=C.UTF-8 PATH='$PATH'; set -o pipefail; $1" >"$OUTPUT" ||
        fail "this failed on $HOST: $1"$'\n'"$(tail -n 30 "$OUTPUT")"
}

# await SCRIPT PATTERN: repeats the script until its output matches.
await() {
    shell "until ($1) >awaited.log 2>&1 || true; grep -Eq -- '$2' awaited.log || ((SECONDS > 120)); do sleep 0.5; done
        cat awaited.log"
    expect "$2"
}

# run PAGE TEXT [PLACEHOLDER VALUE]...
run() {
    local example
    example=$(take "$@")
    say "$1: $example"
    shell "$example"
}

# serve PAGE TEXT [PLACEHOLDER VALUE]...
serve() {
    local example
    example=$(take "$@")
    say "$1: $example"
    start_proxy "$example"
}

# start_proxy COMMAND: replaces the host's proxy with one on an empty directory.
start_proxy() {
    stop_proxy
    shell "rm -rf /var/lib/$NAME/*"
    restart_proxy "$1"
}

# restart_proxy COMMAND: keeps the directory, and waits for the ready line.
# Only a named proxy has a journal: the hosts share their host name, and the examples need an empty store.
restart_proxy() {
    local journal=false
    [[ $1 != *' --name '* ]] || journal=true
    stop_proxy
    shell "rm -f serve.log; ROCKETMQ_TIMER_PROXY_JOURNAL=$journal $1 &>serve.log & echo \$! >serve.pid"
    await 'cat serve.log' '^(ready|error)'
    expect '^ready '
}

stop_proxy() {
    local file=$WORK/$HOST/home/serve.pid
    [[ ! -e $file ]] || stop_process "$(<"$file")" KILL
    rm -f "$file"
}
