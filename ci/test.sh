#!/usr/bin/env bash
# The test command: installs what the tests need, and runs them. It uses cargo-nextest where that is present.
set -euo pipefail
cd "$(dirname "$0")/.."

ci/install.sh
# Where Debian puts servers, which is not in every PATH.
export PATH="$PATH:/usr/sbin:/sbin"
# Nothing is built twice here, and the incremental caches would be a third of the disk space.
export CARGO_INCREMENTAL=0
# Files of Gateway API, which some tests read; see tests/kubernetes/README.md.
if [ -z "${GATEWAY_API_DATA:-}" ] && [ -d ../shared/gateway-api ]; then export GATEWAY_API_DATA="$PWD/../shared/gateway-api"; fi

if cargo nextest --version >/dev/null 2>&1; then
    CARGO_TERM_COLOR=never exec cargo nextest run --workspace --locked --no-fail-fast
fi
exec cargo test --workspace --locked --no-fail-fast
