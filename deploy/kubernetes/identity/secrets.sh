#!/bin/sh
# secrets.sh NAMESPACE ACCOUNT...
# Gives service accounts their identities without cert-manager, to try the mesh. They are valid for 30 days, and another run renews
# them. The authority is kept in the folder `authority` beside this script.
set -eu
[ $# -ge 2 ] || { echo "usage: $0 NAMESPACE ACCOUNT..." >&2 && exit 2; }
namespace=$1
shift
umask 077
ca=$(dirname "$0")/authority
new=$(mktemp -d)
trap 'rm -r "$new"' EXIT

new_key() { openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out "$1"; }

if [ ! -e "$ca/ca.crt" ]; then
    mkdir -p "$ca"
    new_key "$ca/ca.key"
    openssl req -x509 -key "$ca/ca.key" -days 3650 -subj /O=bellwether-mesh -addext keyUsage=critical,keyCertSign -out "$ca/ca.crt"
fi
for account; do
    new_key "$new/tls.key"
    openssl req -x509 -key "$new/tls.key" -CA "$ca/ca.crt" -CAkey "$ca/ca.key" -days 30 -subj /O=workload -out "$new/tls.crt" \
        -addext "subjectAltName=URI:spiffe://cluster.local/ns/$namespace/sa/$account" -addext basicConstraints=critical,CA:FALSE \
        -addext keyUsage=critical,digitalSignature -addext extendedKeyUsage=serverAuth,clientAuth
    kubectl -n "$namespace" create secret generic "bellwether-$account" --type kubernetes.io/tls \
        --from-file "$new" --from-file "$ca/ca.crt" --dry-run=client -o yaml | kubectl apply --server-side -f -
done
