# What the steps of a release share. It changes to the root of the repository.
# shellcheck shell=bash disable=SC2034
cd "$(dirname "${BASH_SOURCE[0]}")/../.." || exit

version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)
# Of the executables, the images and the charts.
names=(bellwether bellwether-gateway)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

fail() {
    echo "release: $*" >&2
    exit 1
}

need() {
    for program in "$@"; do type -P "$program" >/dev/null || fail "$program is missing"; done
}

# Plain folders work inside a container, and leave the images of this machine alone.
buildah() { command buildah --storage-driver vfs --root "$work/storage" --runroot "$work/run" "$@"; }
