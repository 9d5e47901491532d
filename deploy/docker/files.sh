#!/bin/sh
# Fills FOLDER with the files of the image: the executable, and this machine's C library and certificate authorities. Needs root.
set -eu
[ $# -eq 2 ] || { echo "usage: $0 FOLDER EXECUTABLE" >&2; exit 2; }
image=$1
PATH=$PATH:/usr/sbin:/sbin
umask 022

mkdir -p "$image/etc/bellwether" "$image/etc/ssl/certs" "$image/usr/local/bin"
install -s -m 755 "$2" "$image/bellwether"
# In the search path, for `kubectl exec POD -- bellwether status`.
ln -s ../../../bellwether "$image/usr/local/bin/bellwether"
{
    # What the executable loads, at the places where it looks for it.
    ldd "$image/bellwether" | grep -o '/[^ ]*'
    # The C library opens these when it resolves a name.
    ldconfig -p | awk '$1 ~ /^lib(nss_dns|nss_files|resolv)\.so\.2$/ && !seen[$1]++ { print $NF }'
} | while read -r library; do install -D -m 755 "$library" "$image$library"; done
cp -L /etc/ssl/certs/ca-certificates.crt "$image/etc/ssl/certs/"
echo 'hosts: files dns' >"$image/etc/nsswitch.conf"
# Traffic capture exempts the proxy by its user, and many applications run as 65532 too: such pods choose the second.
printf '%s::/:/bellwether\n' bellwether:x:65532:65532 bellwether-mesh:x:64102:64102 >"$image/etc/passwd"
printf '%s:\n' bellwether:x:65532 bellwether-mesh:x:64102 >"$image/etc/group"
install -d -m 775 -o 65532 -g 64102 "$image/run/bellwether" "$image/var/lib/bellwether"
install -d -m 1777 "$image/tmp"
