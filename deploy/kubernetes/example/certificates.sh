#!/bin/sh
# Creates an authority and the certificates of the example in identity/, valid for 30 days. A second run renews the certificates.
set -eu
umask 077
cd "$(dirname "$0")"
mkdir -p identity
cd identity

new_key() { openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out "$1"; }

if [ ! -e ca.crt ]; then
    new_key ca.key
    openssl req -x509 -key ca.key -days 3650 -subj /O=example -addext keyUsage=critical,keyCertSign -out ca.crt
fi
for name in shop orders; do
    id="spiffe://example/ns/bellwether-example/sa/$name"
    new_key new.key
    openssl req -x509 -key new.key -CA ca.crt -CAkey ca.key -days 30 -subj "/O=example/OU=$name" -out new.crt \
        -addext "subjectAltName=URI:$id" -addext basicConstraints=critical,CA:FALSE \
        -addext keyUsage=critical,digitalSignature -addext extendedKeyUsage=serverAuth,clientAuth
    cat new.key new.crt >"$name.pem"
    rm new.key new.crt
    echo "identity/$name.pem: $id"
done
