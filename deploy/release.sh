#!/usr/bin/env bash
# Builds every file of a release. It publishes nothing. See --help.
set -euo pipefail
shopt -s extglob inherit_errexit

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
for part in report cache install conda processes; do
    # shellcheck source=/dev/null
    source "$ROOT/deploy/lib/$part.sh"
done

readonly NAME=rocketmq-timer-proxy

usage() {
    cat <<-TEXT
		Usage: deploy/release.sh TAG DIR [--binary FILE]

		Writes the packages, the image for "docker load", the Helm chart and the book to DIR, each with
		a SHA-256 checksum. TAG is "v" and the version in Cargo.toml and the chart.
		Needs Debian 12, root and micromamba. Takes about 20 minutes on two cores.

		  --binary FILE  pack this binary instead of building one
	TEXT
}

# check_version FILE LINE
check_version() {
    grep -qxF "$2" "$ROOT/$1" || fail "the tag does not match $1, which has no line '$2'"
}

[[ ${1:-} != @(-h|--help) ]] || { usage && exit; }
[[ $# -ge 2 && $1 == v* ]] || usage_error "give a tag such as v1.2.3, and a directory"
readonly VERSION=${1#v} OUT=$2
check_version Cargo.toml "version = \"$VERSION\""
check_version deploy/helm/Chart.yaml "version: $VERSION"
check_version deploy/helm/Chart.yaml "appVersion: $VERSION"

trap clean_up EXIT
prepare_cache
install_helm
command -v buildah >/dev/null || apt_install buildah
scratch_dir SCRATCH
mkdir "$SCRATCH/out"

"$ROOT/deploy/render-manifests.sh" --check
helm package "$ROOT/deploy/helm" --destination "$SCRATCH/out" >/dev/null
"$ROOT/deploy/book.sh"
tar --create --gzip --owner=0 --group=0 --file "$SCRATCH/out/$NAME-$VERSION-book.tar.gz" -C "$ROOT/target" book

use_private_image_store
"$ROOT/deploy/package.sh" --out "$OUT" --image "${@:3}"
image=$SCRATCH/out/$NAME-$VERSION-image-$(uname -m).tar
buildah push --quiet "$NAME:$VERSION" "docker-archive:$image:$NAME:$VERSION"
gzip "$image"

for file in "$SCRATCH"/out/*; do
    mv "$file" "$OUT/"
    file=${file##*/}
    (cd "$OUT" && sha256sum "$file" >"$file.sha256")
    say "Release file: $OUT/$file"
done
