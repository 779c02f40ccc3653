#!/usr/bin/env bash
# Builds the Debian package, and a container image of it. See --help.
set -euo pipefail
shopt -s extglob inherit_errexit

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
for part in report cache install processes; do
    # shellcheck source=/dev/null
    source "$ROOT/deploy/lib/$part.sh"
done

readonly NAME=rocketmq-timer-proxy

usage() {
    cat <<-TEXT
		Usage: deploy/package.sh [--out DIR] [--binary FILE] [--image]

		Builds the Debian package for this machine's release and processor, and says where it is.

		  --out DIR      where the package goes [default: the current directory]
		  --binary FILE  a program that is there already, in place of a new release build
		  --image        build the container image $NAME of it, too, with docker or buildah
		  --help         this text

		Install it with: apt install ./$NAME_*.deb
	TEXT
}

main() {
    local out=$PWD binary='' image=''
    while (($#)); do
        case $1 in
            --out) out=${2:?--out needs a directory} && shift ;;
            --binary) binary=${2:?--binary needs a file} && shift ;;
            --image) image=yes ;;
            --help | -h) usage && exit 0 ;;
            *) usage_error "unknown option: $1" ;;
        esac
        shift
    done
    prepare_cache
    command -v dpkg-shlibdeps >/dev/null || apt_install dpkg-dev
    if [[ -z $binary ]]; then
        install_needed
        claim_target
        quietly "$CACHE/logs/build.log" "Building the proxy (the first time: a few minutes)" \
            cargo build --release --locked --manifest-path "$ROOT/Cargo.toml" --bin "$NAME" || exit 1
        binary=$CARGO_TARGET_DIR/release/$NAME
    fi
    scratch_dir SCRATCH
    trap 'rm -rf "$SCRATCH"' EXIT
    local package
    package=$out/$(build "$binary")
    mv "$SCRATCH/package.deb" "$package"
    say "Package: $package"
    [[ -z $image ]] || build_image "$package"
}

# build BINARY: the package in SCRATCH; says how it is to be called.
build() {
    local tree=$SCRATCH/tree version architecture depends
    version=$(sed -n 's/^version = "\(.*\)"/\1/p' "$ROOT/Cargo.toml" | head -n 1)
    # So that a later build is an upgrade of an earlier one.
    version+=$(git -C "$ROOT" log -1 --date=format:%Y%m%d%H%M%S --format='+%cd.%h' 2>/dev/null || true)
    architecture=$(dpkg --print-architecture)
    install -D -m 0755 "$1" "$tree/usr/bin/$NAME"
    strip --strip-debug "$tree/usr/bin/$NAME"
    install -D -m 0644 "$ROOT/deploy/debian/$NAME.service" "$tree/lib/systemd/system/$NAME.service"
    install -D -m 0644 "$ROOT/deploy/debian/default" "$tree/etc/default/$NAME"
    # As they stand here, so that their links lead somewhere.
    install -D -m 0644 -t "$tree/usr/share/doc/$NAME" "$ROOT"/{README,README.zh-CN,CHANGELOG,CONTRIBUTING}.md
    install -D -m 0644 -t "$tree/usr/share/doc/$NAME/docs" "$ROOT"/docs/*.png
    local dir
    for dir in docs/{guide,reference,design} deploy/{container,kubernetes,monitoring}; do
        install -D -m 0644 -t "$tree/usr/share/doc/$NAME/$dir" "$ROOT/$dir"/*
    done
    "$1" man | gzip -9n | install -D -m 0644 /dev/stdin "$tree/usr/share/man/man1/$NAME.1.gz"
    "$1" completions bash | install -D -m 0644 /dev/stdin "$tree/usr/share/bash-completion/completions/$NAME"
    "$1" completions zsh | install -D -m 0644 /dev/stdin "$tree/usr/share/zsh/vendor-completions/_$NAME"
    install -D -m 0644 "$ROOT/LICENSE" "$tree/usr/share/doc/$NAME/copyright"
    install -D -m 0755 -t "$tree/DEBIAN" "$ROOT"/deploy/debian/{postinst,prerm,postrm}
    # It wants to see the sources of a package.
    mkdir -p "$SCRATCH/debian"
    printf 'Source: %s\n\nPackage: %s\nArchitecture: any\n' "$NAME" "$NAME" >"$SCRATCH/debian/control"
    depends=$(cd "$SCRATCH" && dpkg-shlibdeps -O "$tree/usr/bin/$NAME" 2>/dev/null | sed 's/^shlibs:Depends=//')
    printf '/etc/default/%s\n' "$NAME" >"$tree/DEBIAN/conffiles"
    cat >"$tree/DEBIAN/control" <<-TEXT
		Package: $NAME
		Version: $version
		Architecture: $architecture
		Maintainer: The $NAME authors <$NAME@localhost>
		Depends: adduser, $depends
		Section: net
		Priority: optional
		Installed-Size: $(du -sk "$tree" | cut -f 1)
		Description: delayed messages at any time on RocketMQ 4.x
		 A proxy beside producers that holds messages with a delay and sends them to
		 a stock broker when they are due. Clients and brokers stay as they are.
	TEXT
    dpkg-deb --root-owner-group --build "$tree" "$SCRATCH/package.deb" >/dev/null
    printf '%s_%s_%s.deb' "$NAME" "$version" "$architecture"
}

build_image() {
    mkdir "$SCRATCH/image"
    cp "$ROOT/deploy/container/Containerfile" "$SCRATCH/image/"
    cp "$1" "$SCRATCH/image/$NAME.deb"
    local -a builder=(docker build)
    if ! docker info >/dev/null 2>&1; then
        command -v buildah >/dev/null || fail "docker does not answer, and there is no buildah: one of them builds images"
        # In its own form an image has no health check.
        builder=(buildah build --format docker)
    fi
    "${builder[@]}" --tag "$NAME" --file "$SCRATCH/image/Containerfile" "$SCRATCH/image"
    say "Image: $NAME"
}

main "$@"
