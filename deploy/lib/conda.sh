# shellcheck shell=bash
# Programs from conda-forge that Debian lacks. Needs report.sh and cache.sh.

# conda_install PACKAGE VERSION: also adds its programs to the PATH.
conda_install() {
    local dir=$CACHE/tools/$1-$2
    PATH=$dir/bin:$PATH
    [[ ! -e $dir/installed ]] || return 0
    command -v micromamba >/dev/null || fail "$1 comes from conda-forge: install micromamba, then run this again"
    rm -rf "$dir"
    quietly "$CACHE/logs/$1.log" "Installing $1 $2" \
        micromamba create --yes --prefix "$dir" --override-channels --channel conda-forge "$1=$2" || exit 1
    touch "$dir/installed"
}

install_helm() {
    with_cache_lock conda_install kubernetes-helm 4.2.0
}
