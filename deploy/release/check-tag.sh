#!/usr/bin/env bash
# Fails unless TAG names the version of the sources.
set -euo pipefail
[ $# -eq 1 ] || { echo "usage: $0 TAG" >&2; exit 2; }
# shellcheck source=deploy/release/common.sh
source "$(dirname "$0")/common.sh"
[ "$1" = "v$version" ] || fail "the tag is $1, but Cargo.toml has the version $version: tag it v$version"
