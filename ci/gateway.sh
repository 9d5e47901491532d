#!/usr/bin/env bash
# The controller for Gateway API and the mesh on a real Kubernetes node, with the debug executables that `ci/test.sh --all` has built.
# Arguments go to tests/kubernetes/gateway.py, or after `drills` to drills.py. Without any, the quick parts of both run.
# GATEWAY_API_DATA is a folder with `crd` and `conformance` of Gateway API.
set -euo pipefail
cd "$(dirname "$0")/.."

if [ -z "${GATEWAY_API_DATA:-}" ]; then
    ci/left-out.sh "Gateway and mesh on a node: set GATEWAY_API_DATA, as tests/kubernetes/README.md says"
elif [ "$(id -u)" -ne 0 ] || ! command -v micromamba >/dev/null; then
    ci/left-out.sh "Gateway and mesh on a node: it needs root and micromamba"
else
    [ -d "$GATEWAY_API_DATA/crd" ] || { echo "$GATEWAY_API_DATA/crd is missing; see tests/kubernetes/README.md" >&2 && exit 1; }
    GATEWAY_API_DATA=$(realpath "$GATEWAY_API_DATA")
    export GATEWAY_API_DATA
    node=(tests/kubernetes/node.py --feature-gates off)
    if [ "${1:-}" != drills ]; then
        "${node[@]}" tests/kubernetes/gateway.py "$@"
    fi
    # On a new node, because the mesh must install where neither the chart nor Gateway API has been.
    if [ "${1:-drills}" = drills ]; then
        "${node[@]}" --controller target/debug/bellwether-gateway tests/kubernetes/drills.py "${@:2}"
    fi
fi
