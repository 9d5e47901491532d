#!/usr/bin/env bash
# The RUSTC_WRAPPER of build.sh. Adds PGO_FLAGS (one a line) for the packages in PGO_PACKAGES only; RUSTFLAGS would
# rebuild every dependency, C code included, for each new profile.
set -euo pipefail

# Build scripts, macros and their dependencies are not optimised, and are not part of the executable.
[[ " $* " == *" opt-level="* ]] || exec "$@"

# A profile finds functions by symbol, and each symbol has a hash of its crate's `-C metadata`. Cargo's value changes with
# --target, profile settings and the features of any dependency, which would leave the profile without effect.
command=()
for argument in "$@"; do
    [[ $argument == metadata=* ]] && argument=metadata=$CARGO_PKG_NAME-$CARGO_PKG_VERSION
    command+=("$argument")
done

if [[ " $PGO_PACKAGES " == *" ${CARGO_PKG_NAME:-} "* ]]; then
    mapfile -t -O "${#command[@]}" command <<<"$PGO_FLAGS"
fi
exec "${command[@]}"
