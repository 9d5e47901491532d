#!/usr/bin/env bash
# `ci/has-time.sh STEP` succeeds unless the time that .ci/run allows for further steps is over. It then reports the step as left out.
set -euo pipefail
[ -n "${BELLWETHER_CI_UNTIL:-}" ] && [ "$EPOCHSECONDS" -ge "$BELLWETHER_CI_UNTIL" ] || exit 0
"$(dirname "$0")/left-out.sh" "$1: this machine was too slow to reach it in time; .ci/run --all has no time limit"
exit 1
