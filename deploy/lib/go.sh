# shellcheck shell=bash
# The Go program of tests/clients/go, with the stock Go client in it. Needs report.sh, cache.sh and install.sh.

readonly GO_MIN=1.27

# go_driver: where compile_go puts it; changes with any source.
go_driver() {
    printf '%s/classes/go-%s' "$CACHE" "$(hash_of "$ROOT"/tests/clients/go/*)"
}

compile_go() {
    need_version Go "$GO_MIN" "$(go env GOVERSION 2>/dev/null)"
    [[ -x $(go_driver) ]] || with_cache_lock compile_go_locked
}

compile_go_locked() {
    local place
    place=$(go_driver)
    [[ ! -x $place ]] || return 0
    quietly "$CACHE/logs/go.log" "Compiling the Go program" \
        env -C "$ROOT/tests/clients/go" "GOFLAGS=-mod=readonly -modcacherw -buildvcs=false" "GOMODCACHE=$CACHE/go" \
        go build -o "$place" . || exit 1
}
