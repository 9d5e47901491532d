#!/usr/bin/env bash
# Installs what compile.sh, pack.sh and deploy/packages/try.sh need, on Debian 12 with rustup. Needs root.
set -euo pipefail
apt-get update -qq
# The last three go into the images, and so get their security updates here.
DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends \
    buildah curl dpkg-dev lintian nghttp2-client nghttp2-server nginx ngtcp2-client openssl python3 ca-certificates libc6 libgcc-s1
rustup component add llvm-tools
