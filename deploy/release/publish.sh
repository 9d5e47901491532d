#!/usr/bin/env bash
# Step 3 of a release: pushes the images in PARTS and the charts to REGISTRY (HOST/OWNER), and writes all downloads to the new FOLDER.
# Needs buildah and helm, both logged in. A registry on localhost is reached without TLS.
set -euo pipefail
[ $# -eq 4 ] || { echo "usage: $0 PARTS SITE REGISTRY FOLDER" >&2; exit 2; }
parts=$(realpath -e "$1")
site=$(realpath -e "$2")
# The name of an owner may have capitals, but that of an image may not.
registry=${3,,}
out=$(realpath -m "$4")
# shellcheck source=deploy/release/common.sh
source "$(dirname "$0")/common.sh"
need buildah helm

[[ $registry =~ ^[a-z0-9.-]+[.:][a-z0-9]+(/[a-z0-9._-]+)+$ ]] || fail "the registry must be like registry.example.com/team, not $3"
[ ! -e "$out" ] || fail "$out exists: name a new folder"
is_local=false has_tls=true
if [[ $registry =~ ^(localhost|127\.0\.0\.1)[:/] ]]; then is_local=true has_tls=false; fi

# Everything is made before the first push, so that a mistake here publishes nothing.
files=$work/files
cp -r "$parts/files" "$files"
for name in "${names[@]}"; do
    buildah manifest create "$name" >/dev/null
    for image in "$parts/images/${name}_${version}_"*.tar; do
        [ -e "$image" ] || fail "$parts has no image of $name $version: run pack.sh"
        buildah manifest add "$name" "docker-archive:$image" >/dev/null
    done
    cp -r "deploy/helm/$name" "$work/$name"
    grep -q '^image: ' "$work/$name/values.yaml" || fail "the chart $name has no value 'image'"
    sed -i "s|^image: .*|image: $registry/$name:$version|" "$work/$name/values.yaml"
    helm package "$work/$name" --version "$version" --app-version "$version" --destination "$files" >/dev/null
done
sed -e "s|image: bellwether:local|image: $registry/bellwether:$version|" -e '/^ *\(build\|pull_policy\):/d' \
    examples/compose/compose.yaml >"$files/compose.yaml"
cp -r "$site" "$work/bellwether-$version-manual"
tar -C "$work" --sort=name --owner=0 --group=0 -czf "$files/bellwether-$version-manual.tar.gz" "bellwether-$version-manual"

for name in "${names[@]}"; do
    buildah manifest push --quiet --all --format v2s2 --tls-verify=$has_tls --digestfile "$work/digest" \
        "$name" "docker://$registry/$name:$version"
    echo "$registry/$name:$version@$(cat "$work/digest")" >>"$files/images.txt"
    helm push --plain-http=$is_local "$files/$name-$version.tgz" "oci://$registry/charts"
done
(cd "$files" && sha256sum -- * >"$work/SHA256SUMS")
mkdir -p "$out"
cp "$files"/* "$work/SHA256SUMS" "$out"
