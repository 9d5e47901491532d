#!/usr/bin/env bash
# Step 1 of a release, once for each architecture: writes both executables, and the profile of the proxy, to FOLDER.
set -euo pipefail
[ $# -eq 1 ] || { echo "usage: $0 FOLDER" >&2; exit 2; }
out=$(realpath -m "$1")
cd "$(dirname "$0")/../.."

binary=$(deploy/pgo/build.sh)
cargo build --release --locked --package bellwether-gateway
mkdir -p "$out"
cp "$binary" "$binary.profdata" "${CARGO_TARGET_DIR:-target}/release/bellwether-gateway" "$out"
