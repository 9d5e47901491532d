#!/usr/bin/env bash
# Builds the manual as a site that needs no server and no network: `ci/site.sh FOLDER`, then open FOLDER/index.html.
# Installs mdBook into target/, from conda-forge or else with Cargo. Fails if a link leads nowhere, or docs/README.md omits a page.
set -euo pipefail
[ $# -eq 1 ] || { echo "usage: ci/site.sh FOLDER" >&2 && exit 2; }
out=$(realpath -m -- "$1")
cd "$(dirname "$0")/.."

# mdBook empties the folder.
if [ -n "$(ls -A "$out" 2>/dev/null)" ] && [ ! -e "$out/.bellwether-manual" ]; then
    echo "$out holds something other than this site; name a new or empty folder" >&2
    exit 2
fi

mdbook=0.5.2 mermaid=0.17.0
tools=$PWD/target/mdbook-$mdbook-$mermaid
if [ ! -x "$tools/bin/mdbook" ] || [ ! -x "$tools/bin/mdbook-mermaid" ]; then
    if command -v micromamba >/dev/null; then
        micromamba create --quiet --yes --prefix "$tools" --override-channels --channel conda-forge "mdbook=$mdbook" "mdbook-mermaid=$mermaid"
    else
        cargo install --quiet --locked --debug --root "$tools" "mdbook@$mdbook" "mdbook-mermaid@$mermaid"
    fi
fi
PATH=$tools/bin:$PATH

book=$(mktemp -d)
trap 'rm -rf "$book"' EXIT
cp ci/site/{book.toml,manual.css,mermaid-init.js} "$book"
python3 ci/site/pages.py "$book/src"
touch "$book/src/.bellwether-manual"
RUST_LOG=warn mdbook-mermaid install "$book"
MDBOOK_LOG=warn mdbook build --dest-dir "$out" "$book"
python3 ci/site/check_links.py "$out"
echo "$out/index.html"
