#!/usr/bin/env bash
# An unchanged client (curl) and an unchanged server (Python's http.server) talk through two sidecars with mutual TLS.
#
#     sudo examples/capture/run.sh [--binary PATH] [--shell]
#
# Two network namespaces stand in for pods. Rules, files and processes exist only in namespaces of this script, and end
# with it. Needs root, iproute2, util-linux, openssl, curl and python3.
set -euo pipefail
export PATH="/run/example/bin:$PATH:/usr/sbin:/sbin"
unset http_proxy all_proxy ALL_PROXY

fail() { echo "error: $*" >&2; exit 1; }

# Steps 1 to 7. Runs in new network, mount and PID namespaces; see the end of the file.
example() {
    local files=$1 binary=$2 shell=$3
    umask 022
    mount -t tmpfs tmpfs /run
    mkdir -p /run/example/{bin,www}
    cd /run/example
    touch bin/bellwether
    mount --bind "$binary" bin/bellwether
    cp "$files"/*.yaml .

    step "1. Two pods, shop and orders. The name orders has virtual addresses, like a Service"
    ip netns add shop
    ip netns add orders
    ip link add eth0 netns shop type veth peer name eth0 netns orders
    addresses shop 1
    addresses orders 2
    printf '%s orders\n' 192.0.2.100 2001:db8::100 >hosts
    mount --bind hosts /etc/hosts

    step "2. An authority, and a certificate with a SPIFFE ID for each pod"
    new_certificate ca
    identity shop
    identity orders

    step "3. The server, and in each pod a sidecar that runs as user 64102"
    echo "hello from orders" >www/index.html
    ip netns exec orders python3 -m http.server 8080 --bind :: --directory www &>server.log &
    sidecar shop
    sidecar orders
    eventually ip netns exec orders curl -so /dev/null http://127.0.0.1:8080/

    step "4. The capture rules"
    inside shop bellwether capture install --outbound 15001
    inside orders bellwether capture install --inbound 15006

    step "5. Plain HTTP from the client, over IPv4 and IPv6"
    inside shop curl -4 -fsS http://orders/
    inside shop curl -6 -fsS http://orders/

    step "6. The sidecar of orders has verified the caller"
    eventually grep -m 1 spiffe://example/shop orders.log

    step "7. This request has no route, so it leaves without TLS, and orders refuses it"
    if inside shop curl -fsS http://192.0.2.2:8080/; then fail "orders has served a client without a certificate"; fi
    eventually grep -m 1 "does not speak TLS" orders.log

    if [ "$shell" = yes ]; then
        step "A shell in the pod shop. Both sidecars reload their YAML files here; exit ends everything"
        ip netns exec shop bash --norc
    fi
}

step() { printf '\n== %s\n' "$*"; }

# Shows a command, and runs it in a pod.
inside() {
    echo "$1\$ ${*:2}"
    ip netns exec "$@"
}

addresses() {
    ip -n "$1" address add "192.0.2.$2/24" dev eth0
    ip -n "$1" address add "2001:db8::$2/64" dev eth0 nodad
    ip -n "$1" link set eth0 up
    ip -n "$1" link set lo up
}

new_certificate() {
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90 -subj "/O=$1" \
        -keyout "$1.key" -out "$1.crt" "${@:2}" 2>openssl.log || fail "$(cat openssl.log)"
}

# Key and certificate in one file, which only the sidecar can read.
identity() {
    new_certificate "$1" -CA ca.crt -CAkey ca.key \
        -addext basicConstraints=CA:FALSE -addext "subjectAltName=URI:spiffe://example/$1"
    cat "$1.key" "$1.crt" >"$1.pem"
    chown 64102 "$1.pem"
    chmod 600 "$1.pem"
}

sidecar() {
    ip netns exec "$1" setpriv --reuid 64102 --regid 64102 --clear-groups bellwether run -c "$1.yaml" &>"$1.log" &
    inside "$1" bellwether wait --timeout 30s || fail "$(cat "$1.log")"
}

eventually() {
    for _ in {1..300}; do
        if "$@"; then return; fi
        sleep 0.1
    done
    fail "no success within 30 s: $*"
}

files=$(dirname "$(realpath "$0")")
binary=$(command -v bellwether || echo "$files/../../target/release/bellwether")
shell=no
while [ $# -gt 0 ]; do
    case $1 in
    --binary) binary=${2:?--binary needs a path} && shift 2 ;;
    --shell) shell=yes && shift ;;
    *) fail "usage: $0 [--binary PATH] [--shell]" ;;
    esac
done
[ "$(id -u)" -eq 0 ] || fail "namespaces with two users need root; run this with sudo"
[ -x "$binary" ] || fail "$binary does not exist; name the executable with --binary PATH"
for tool in ip unshare setpriv openssl curl python3; do
    command -v "$tool" >/dev/null || fail "$tool is not installed"
done
exec unshare --net --mount --pid --fork --kill-child --mount-proc \
    bash -euo pipefail -c "$(declare -f); trap exit INT; example \"\$@\"" bash "$files" "$(realpath "$binary")" "$shell"
