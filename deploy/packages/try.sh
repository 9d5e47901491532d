#!/usr/bin/env bash
# Builds the packages and tries them: lintian, then install, upgrade of a running proxy, and purge.
# dpkg works in a temporary root, where a script stands in for systemctl. Needs root, dpkg-dev, lintian and curl.
set -euo pipefail
[ "$#:${1:-}" = 2:--binary ] || { echo "usage: $0 --binary FILE" >&2; exit 2; }
export PATH=$PATH:/usr/sbin:/sbin

work=$(mktemp -d)
root=$work/root
config=$root/etc/bellwether/bellwether.yaml
proxy=
# The proxy has a process group of its own, which includes its successor.
trap '[ -z "$proxy" ] || kill -KILL -- "-$proxy" 2>/dev/null || true; rm -rf "$work"' EXIT
trap 'echo "failed in line $LINENO: $BASH_COMMAND" >&2' ERR

# The root has libraries, but no packages of them.
in_root() { dpkg --root="$root" --log="$work/dpkg.log" --ignore-depends=libc6,libgcc-s1 "$@"; }
ask() { curl -fsS --noproxy '*' "$url" | grep -q 'Bellwether is running'; }

echo "--- build"
for revision in 1 2; do "$(dirname "$0")/build.sh" --binary "$2" --out "$work/$revision" --revision "$revision"; done
(cd "$work/1" && sha256sum -c ./*.sha256)
cmp "$work"/[12]/*.tar.gz
lintian --allow-root --fail-on error "$work"/1/*.deb
tar -C "$work" --strip-components=1 -xf "$work"/1/*.tar.gz
"$work/bin/bellwether" --version

echo "--- install"
mkdir -p "$root"/{dev,var/lib/{dpkg,bellwether},run/systemd/system,etc/systemd/system/multi-user.target.wants}
{ printf '%s\n' /bin/sh /bin/rm; ldd /bin/sh /bin/rm | grep -o '/[^ ]*\.so[^ ]*'; } | xargs -I{} install -D {} "$root{}"
install /dev/stdin "$root/bin/systemctl" <<'SCRIPT'
#!/bin/sh
echo "$*" >>/run/calls
case $* in kill*USR2*) read -r pid </run/pid && kill -USR2 "$pid" ;; esac
SCRIPT
in_root --install "$work"/1/*.deb
[ "$(cat "$root/run/calls")" = daemon-reload ]
"$root/usr/bin/bellwether" check -c "$config"
sed -i 's/:8080/:0/; $a admin: off' "$config"
setsid "$root/usr/bin/bellwether" run -c "$config" >"$work/log" 2>&1 &
proxy=$!
echo "$proxy" >"$root/run/pid"
for _ in {1..300}; do grep -qs 'ready in' "$work/log" && break; sleep 0.1; done
url=$(grep -m1 -o 'http://127.0.0.1:[0-9]*' "$work/log")
ask

echo "--- upgrade"
in_root --install "$work"/2/*.deb &
upgrade=$! requests=0 deadline=$((SECONDS + 120))
while kill -0 "$proxy" 2>/dev/null; do
    [ "$SECONDS" -lt "$deadline" ]
    ask
    requests=$((requests + 1))
    sleep 0.05
done
wait "$upgrade"
wait "$proxy"
ask
grep -q '^admin: off' "$config"
echo "a new process serves the edited configuration; none of $requests requests failed"

echo "--- remove and purge"
ln -s /lib/systemd/system/bellwether.service "$root/etc/systemd/system/multi-user.target.wants/"
in_root --remove bellwether
grep -q '^stop .*bellwether.service' "$root/run/calls"
[ -e "$config" ]
in_root --purge bellwether
[ "$(find "$root" -name '*bellwether*')" = "$root/var/lib/bellwether" ]
echo "--- passed"
