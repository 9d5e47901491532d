#!/usr/bin/env bash
# Installs what the tests need and is not here yet; `ci/test.sh --all` begins with it. Nothing that is here is touched, nothing
# is left running.
#
# Required: a Rust toolchain, and a C compiler (TLS). Wanted by some tests: nginx, Node, Flask, PHP, Tomcat,
# redis, etcd, Consul, PostgreSQL, curl, and `script` for a terminal; each says what it misses.
# With --linters, as ci/check.sh calls it: also rustfmt, clippy, shellcheck, pinned ruff and mypy in target/, and cargo-deny,
# which comes from conda-forge or is built here. Then every installation that fails is an error.
# With --browser, for tests/applications and tests/systems: also Chromium.
set -euo pipefail
cd "$(dirname "$0")/.."

say() { printf '\n--- %s\n' "$*"; }
have() { command -v "$1" >/dev/null 2>&1; }

mode=${1:-}
failed() {
    echo "$1 could not be installed" >&2
    [ "$mode" != --linters ] || exit 1
}

from_conda() {
    local folder=$1 program=$2 version=$3
    if [ -x "target/$folder/bin/$program" ] || have "$program"; then
        return
    elif have micromamba; then
        micromamba create --quiet --yes --prefix "$PWD/target/$folder" --override-channels --channel conda-forge "$program=$version" ||
            failed "$program"
    else
        echo "please install micromamba or $program"
    fi
}

# The packages' own start scripts ask this file for permission; without it Debian would start nginx and redis as services.
install_packages() {
    local sudo=()
    if [ "$(id -u)" -ne 0 ]; then
        if ! have sudo || ! sudo -n true 2>/dev/null; then
            echo "not allowed to install: $*; the tests that need them will say so"
            return
        fi
        sudo=(sudo -n)
    fi
    local policy=/usr/sbin/policy-rc.d made='' status=0
    if [ ! -e "$policy" ]; then
        printf '#!/bin/sh\nexit 101\n' | "${sudo[@]}" tee "$policy" >/dev/null
        "${sudo[@]}" chmod 755 "$policy"
        made=yes
    fi
    "${sudo[@]}" apt-get update -qq || true
    "${sudo[@]}" env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$@" || status=$?
    if [ -n "$made" ]; then "${sudo[@]}" rm -f "$policy"; fi
    [ "$status" -eq 0 ] || failed "$*"
}

say "packages"
missing=()
have cc || missing+=(gcc libc6-dev)
have curl || missing+=(curl ca-certificates)
{ have script && have unshare; } || missing+=(bsdutils util-linux)
have nginx || [ -x /usr/sbin/nginx ] || missing+=(nginx)
have haproxy || [ -x /usr/sbin/haproxy ] || missing+=(haproxy)
have node || missing+=(nodejs)
have php || missing+=(php-cli)
/usr/bin/python3 -c 'import flask' 2>/dev/null || missing+=(python3-flask)
[ -x /usr/share/tomcat10/bin/catalina.sh ] || missing+=(tomcat10-common)
[ -e /usr/share/java/netty-codec-http2.jar ] || missing+=(libnetty-java)
# tests/http2 runs its Java servers from source, which needs more than the runtime that Tomcat brings.
[ "$mode" != --linters ] || have javac || missing+=(default-jdk-headless)
have etcd || missing+=(etcd-server)
have etcdctl || missing+=(etcd-client)
have initdb || compgen -G "/usr/lib/postgresql/*/bin/initdb" >/dev/null || missing+=(postgresql)
[ -x /usr/sbin/pgbouncer ] || missing+=(pgbouncer)
{ have redis-server && have redis-cli; } || missing+=(redis-server redis-tools)
have pebble || missing+=(pebble)
have knotd || [ -x /usr/sbin/knotd ] || missing+=(knot)
{ have prometheus && have promtool; } || missing+=(prometheus)
{ have mariadbd || [ -x /usr/sbin/mariadbd ]; } && have mariadb || missing+=(mariadb-server-core mariadb-client-core)
have nft || [ -x /usr/sbin/nft ] || missing+=(nftables)
have ss || missing+=(iproute2)
have openssl || missing+=(openssl)
[ "${1:-}" != --linters ] || have shellcheck || missing+=(shellcheck)
[ "${1:-}" != --browser ] || have chromium || missing+=(chromium)
python3 -m pip --version >/dev/null 2>&1 || missing+=(python3-pip)
python3 -c 'import ensurepip' 2>/dev/null || missing+=(python3-venv)
# Rotel, the collector for the tracing tests, links against Python's shared library, which Debian's interpreter does not need.
compgen -G "/usr/lib/*/libpython3*.so.1.0" >/dev/null || missing+=(libpython3-dev)
if [ "${#missing[@]}" -eq 0 ]; then
    echo "nothing is missing"
elif have apt-get; then
    echo "installing: ${missing[*]}"
    install_packages "${missing[@]}"
else
    echo "please install: ${missing[*]}"
fi

say "rust"
if ! have cargo; then
    echo "cargo is not here; see https://rustup.rs" >&2
    exit 1
fi
rustc --version

say "rotel"
# The collector for the tests of tracing.
[ -x target/rotel/rotel/rotel-agent ] ||
    python3 -m pip install --quiet --disable-pip-version-check --target target/rotel "rotel==0.0.1a15" || failed rotel

say "consul"
from_conda consul consul 1.7.3

say "oauth2-proxy"
from_conda oauth2 oauth2-proxy 7.15.1

[ "${1:-}" = --linters ] || exit 0

say "k6"
# The load generator of docs/load-testing.md, which tests/guide/run.py follows.
from_conda k6 k6 1.2.3

say "rustfmt and clippy"
cargo fmt --version >/dev/null 2>&1 || rustup component add rustfmt
cargo clippy --version >/dev/null 2>&1 || rustup component add clippy

say "ruff"
# Pinned, because new versions add rules. Fix their findings when you change the number.
ruff=0.17.8
if [ "$(target/ruff/bin/ruff --version 2>/dev/null)" != "ruff $ruff" ]; then
    rm -rf target/ruff
    python3 -m pip install --quiet --disable-pip-version-check --target target/ruff "ruff==$ruff"
fi

say "mypy"
mypy=2.5.0
if [[ "$(PYTHONPATH=target/mypy python3 -m mypy --version 2>/dev/null)" != "mypy $mypy "* ]]; then
    rm -rf target/mypy
    python3 -m pip install --quiet --disable-pip-version-check --target target/mypy "mypy==$mypy"
fi

say "cargo-deny"
PATH=$PATH:$PWD/target/deny/bin
if cargo deny --version >/dev/null 2>&1; then
    cargo deny --version
elif [ "${BELLWETHER_CI_DENY:-yes}" = yes ]; then
    # A debug build is made in a third of the time, and what it reads here is small.
    { have micromamba && micromamba create --quiet --yes --prefix "$PWD/target/deny" --override-channels --channel conda-forge cargo-deny; } ||
        cargo install --quiet --locked --debug cargo-deny
fi
