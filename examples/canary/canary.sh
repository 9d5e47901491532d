#!/bin/bash
# Moves the traffic of an HTTPRoute to its second backend in steps, and moves it back if that backend's callers see it fail.
# The route's first rule must have exactly two backends: the stable Service, and then the canary. See docs/canary.md.
#
#     canary.sh NAMESPACE ROUTE
set -euo pipefail

if [[ $# -ne 2 ]]; then
    echo "usage: $0 NAMESPACE ROUTE" >&2
    exit 2
fi
namespace=$1 route=$2
steps=${STEPS:-10 25 50 100}
hold=${HOLD_SECONDS:-60}
min_success=${MIN_SUCCESS:-0.99}
max_p95=${MAX_P95_MS:-1000}

backends=$(kubectl -n "$namespace" get httproute "$route" -o json | jq '.spec.rules[0].backendRefs // []')
if [[ $(jq length <<<"$backends") -ne 2 ]]; then
    echo "The first rule of HTTPRoute $namespace/$route needs two backends: the stable Service, and then the canary." >&2
    exit 2
fi
canary=$(jq -r --arg own "$namespace" '.[1] | "\(.namespace // $own)/\(.name)"' <<<"$backends")

set_share() {
    local patch
    patch=$(jq -n --argjson share "$1" '[100 - $share, $share] | to_entries
        | map({op: "add", path: "/spec/rules/0/backendRefs/\(.key)/weight", value})')
    kubectl -n "$namespace" patch httproute "$route" --type json -p "$patch" >/dev/null
}

# Prints `good`, `idle`, or what is wrong with the canary's last ten seconds.
judge() {
    bellwether-gateway edges -n "$namespace" --json |
        jq -r --arg name "$canary" --argjson success "$min_success" --argjson p95 "$max_p95" '
            first((.traffic.services[] | select(.name == $name)), {})
            | if .trouble then .summary
              elif .success_rate == null then "idle"
              elif .success_rate < $success then "has a success rate of \(.success_rate)"
              elif .p95_ms > $p95 then "has a p95 of \(.p95_ms) ms"
              else "good" end'
}

# Every early exit rolls back, including Ctrl-C and a controller that cannot be reached.
trap 'set_share 0; echo "Rolled back: $canary gets no traffic."' EXIT

for share in $steps; do
    set_share "$share"
    echo "$canary gets $share % of the requests."
    end=$((SECONDS + hold)) has_calls=false
    while ((SECONDS < end)); do
        sleep 5
        verdict=$(judge)
        case $verdict in
        good) has_calls=true ;;
        idle) ;;
        *)
            echo "$canary $verdict."
            exit 1
            ;;
        esac
    done
    if ! $has_calls; then
        echo "$canary has had no calls, so nothing shows that it works."
        exit 1
    fi
done

trap - EXIT
echo "$canary has passed every step."
