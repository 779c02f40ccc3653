#!/usr/bin/env bash
# Runs the compiler in the same folder for all clones, because it discards its incremental data if
# that folder changes. claim_target fills the folder with links to the files of one clone.
# It needs bash: dash drops variables such as CARGO_BIN_EXE_rocketmq-timer-proxy.
links=${CARGO_TARGET_DIR%/*}/clone
case $* in
    *incremental=*) [ "$(realpath -m "$links/Cargo.toml")" != "$(realpath Cargo.toml)" ] || cd "$links" || exit ;;
esac
exec "$@"
