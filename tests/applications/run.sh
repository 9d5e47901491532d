#!/usr/bin/env bash
# Installs the applications in target/applications, unless they are there, and runs try.py with the same arguments.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
into=$(cd "$here/../.." && pwd)/target/applications
programs=$into/python/bin:$into/conda/bin:$into/debian/usr/bin

install() {
    rm -rf "$into"
    mkdir -p "$into/node"
    python3 -m venv --without-pip "$into/python"
    micromamba create --quiet --yes --prefix "$into/conda" --override-channels --channel conda-forge --file "$here/packages/conda.txt"
    PATH=$programs:$PATH uv pip sync --quiet --system-certs --python "$into/python" "$here/packages/requirements.txt"
    cp "$here"/packages/package*.json "$into/node"
    PATH=$programs:$PATH npm ci --prefix "$into/node" --no-audit --no-fund --loglevel error
    # Only unpacked, because its installation would add a service to the machine.
    (cd "$into" && { apt-get download -qq docker-registry || { apt-get update -qq && apt-get download -qq docker-registry; }; })
    dpkg-deb --extract "$into"/docker-registry_*.deb "$into/debian"
}

# The quick set needs neither of these.
if [[ " $* " != *" --quick "* ]] && ! { command -v chromium && command -v promtool; } >/dev/null; then
    "$here/../../ci/install.sh" --browser
fi

wanted=$(cat "$here"/packages/* | sha256sum)
if [ "$(cat "$into/installed" 2>/dev/null)" != "$wanted" ]; then
    for program in micromamba python3 apt-get curl openssl; do
        command -v "$program" >/dev/null || { echo "$program is missing; see tests/applications/README.md" >&2 && exit 1; }
    done
    echo "installing in $into"
    install
    echo "$wanted" >"$into/installed"
    echo "installed in $SECONDS s"
fi
PATH=$programs:$PATH exec "$into/python/bin/python3" "$here/try.py" "$@"
