#!/usr/bin/env bash
# The controller for Gateway API on a real Kubernetes node; arguments go to tests/kubernetes/gateway.py. It takes the debug
# executables that ci/test.sh has built. GATEWAY_API_DATA is a folder with `crd` and `conformance` of Gateway API.
set -euo pipefail
cd "$(dirname "$0")/.."

data=${GATEWAY_API_DATA:-../shared/gateway-api}
if [ ! -d "$data/crd" ]; then
    echo "GATEWAY_API_DATA names no folder with the definitions of Gateway API: its tests are left out"
elif [ "$(id -u)" -ne 0 ] || ! command -v micromamba >/dev/null; then
    echo "the node needs root and micromamba: the tests of Gateway API are left out"
else
    GATEWAY_API_DATA=$(realpath "$data") exec tests/kubernetes/node.py tests/kubernetes/gateway.py "$@"
fi
