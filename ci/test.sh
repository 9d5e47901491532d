#!/usr/bin/env bash
# The test command. It uses cargo-nextest where that is present, and `cargo test` otherwise.
#
#   ci/test.sh          The quick tests: the proxy on real sockets. They need no root, install nothing, and reuse the build of `cargo run`.
#   ci/test.sh --all    Adds the tests in tests/not-quick.txt and those of the other crates, and installs the servers that they need.
#   ci/test.sh --rest   Runs only what --all adds.
#
# With BELLWETHER_ONE_BUILD=1, the quick tests use the build of --rest instead, which saves compiling the proxy twice.
set -euo pipefail
cd "$(dirname "$0")/.."

have_nextest() { cargo nextest --version >/dev/null 2>&1; }

# Both runners match a line of this file as a part of a test's name, so each test is either quick or in the rest.
mapfile -t not_quick < <(grep -vE '^(#|$)' tests/not-quick.txt)
# Most tests wait more than they compute.
threads=${NEXTEST_TEST_THREADS:-$((3 * $(nproc)))}
output=target/tests.txt

with_nextest() {
    output=target/nextest/default/junit.xml
    CARGO_TERM_COLOR=never cargo nextest run --locked --no-fail-fast --test-threads "$threads" "$@"
}

with_cargo() {
    cargo test --locked --no-fail-fast "$@" --test-threads "$threads" | tee -a "$output"
}

quick() {
    local name skipped=()
    for name in "${not_quick[@]}"; do skipped+=(--skip "$name"); done
    if have_nextest && [ -n "${BELLWETHER_ONE_BUILD:-}" ]; then
        with_nextest --workspace --filterset 'package(=bellwether)' -- "${skipped[@]}"
    elif have_nextest; then
        with_nextest -- "${skipped[@]}"
    else
        # Without nextest, all tests share one process and its limit of open files.
        ulimit -n "$(ulimit -Hn)"
        with_cargo -- "${skipped[@]}"
    fi
}

prepare_the_rest() {
    ci/install.sh
    # Where Debian puts servers, which is not in every PATH.
    export PATH="$PATH:/usr/sbin:/sbin"
    # The controller's dependencies make this a separate build, and its incremental caches would be a third of the disk space.
    export CARGO_INCREMENTAL=0
}

all() {
    if have_nextest; then
        with_nextest --workspace
    else
        threads=$(nproc) with_cargo --workspace -- --show-output
    fi
}

rest() {
    if have_nextest; then
        with_nextest --workspace --filterset "not package(=bellwether)$(printf ' or test(%s)' "${not_quick[@]}")"
    else
        threads=$(nproc) with_cargo --workspace --exclude bellwether -- --show-output
        threads=$(nproc) with_cargo -- "${not_quick[@]}" --show-output
    fi
}

mkdir -p target
rm -f "$output"
case "$*" in
    '') quick ;;
    --all) prepare_the_rest; all ;;
    --rest) prepare_the_rest; rest ;;
    *) echo "usage: ci/test.sh [--all | --rest]" >&2 && exit 2 ;;
esac

# A test that this machine cannot run passes, and prints "left out: " with the reason.
sed -En 's/^( *<system-err>)?left out: //p' "$output" | sort | uniq -c | while read -r count reason; do
    ci/left-out.sh "$reason (tests: $count)"
done
