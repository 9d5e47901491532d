#!/usr/bin/env bash
# Builds the executable that is published, with profile-guided optimisation: builds an instrumented one, trains it, merges
# the counters into a profile, and builds again with that. With --profile it does only the last step.
# Writes target/pgo/bellwether and target/pgo/bellwether.profdata. See docs/contributing/releases.md.
set -euo pipefail

usage() {
    echo "usage: $0 [--profile FILE] [--target TRIPLE]" >&2
    exit 2
}

fail() {
    echo "pgo: $*" >&2
    exit 1
}

profile='' target=${CARGO_BUILD_TARGET:-}
while [ $# -ge 2 ]; do
    case $1 in
        --profile) profile=$(realpath -e "$2") ;;
        --target) target=$2 ;;
        *) usage ;;
    esac
    shift 2
done
[ $# -eq 0 ] || usage

here=$(realpath "$(dirname "$0")")
work=$(realpath -m "${CARGO_TARGET_DIR:-$here/../../target}/pgo")
release=${target:+$target/}release
rustc=${RUSTC:-rustc}
cd "$here/../.."

# A patch changes some dozens of functions; another compiler or architecture changes thousands.
most_without_profile=500

# The packages that requests pass. bellwether-app has the event loop of the workers.
packages=(bellwether bellwether-core bytes h2 http mio quinn quinn-proto quinn-udp rustls tokio tokio-rustls tokio-util)
for manifest in src/*/Cargo.toml; do
    name=$(basename "$(dirname "$manifest")")
    [[ $name =~ ^(admin|cli|config|leader|raft|store)$ ]] || packages+=("bellwether-$name")
done

# Only the linker strips, but Cargo would rebuild everything for another value.
case ${CARGO_PROFILE_RELEASE_STRIP:-} in
    '') strip=() ;;
    true) strip=(-Cstrip=symbols) ;;
    false) strip=(-Cstrip=none) ;;
    none | debuginfo | symbols) strip=("-Cstrip=$CARGO_PROFILE_RELEASE_STRIP") ;;
    *) fail "CARGO_PROFILE_RELEASE_STRIP must be none, debuginfo or symbols" ;;
esac
unset CARGO_PROFILE_RELEASE_STRIP

find_profdata() {
    local major candidates candidate
    major=$("$rustc" -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
    candidates=("$(dirname "$("$rustc" --print target-libdir)")/bin/llvm-profdata" "llvm-profdata-$major" llvm-profdata)
    [ -z "${LLVM_PROFDATA:-}" ] || candidates=("$LLVM_PROFDATA")
    for candidate in "${candidates[@]}"; do
        if [[ $("$candidate" merge --version 2>/dev/null) == *"LLVM version $major."* ]]; then
            echo "$candidate"
            return
        fi
    done
    fail "rustc needs llvm-profdata of LLVM $major; tried: ${candidates[*]}." \
        "Run 'rustup component add llvm-tools', install llvm-$major, or set LLVM_PROFDATA to its path."
}

check_training_tools() {
    local pair missing=()
    for pair in python3:python3 nginx:nginx h2load:nghttp2-client nghttpd:nghttp2-server gtlsclient:ngtcp2-client openssl:openssl; do
        PATH=$PATH:/usr/sbin:/usr/local/sbin command -v "${pair%:*}" >/dev/null || missing+=("${pair#*:}")
    done
    [ ${#missing[@]} -eq 0 ] || fail "programs for the training are missing: apt-get install ${missing[*]}"
}

# compile FOLDER FLAGS [FLAG OF THE EXECUTABLE ALONE...]
# Cargo does not see what rustc.sh does. So a stamp records the flags of each package, and one whose flags differ is cleaned.
compile() {
    local folder=$1 flags=$2 stamps=$1/$release/stamps package stamp stale=()
    local options=(--release --locked --target-dir "$folder" ${target:+--target "$target"})
    cmp -s "$here/rustc.sh" "$folder/rustc.sh" || rm -rf "$folder"
    mkdir -p "$stamps"
    cp "$here/rustc.sh" "$folder/rustc.sh"
    for stamp in "$stamps"/*; do
        package=${stamp##*/}
        [[ " ${packages[*]} " != *" $package "* ]] || continue
        if grep -qxF "name = \"$package\"" Cargo.lock; then stale+=(-p "$package"); fi
        rm -f "$stamp"
    done
    for package in "${packages[@]}"; do
        [ "$(cat "$stamps/$package" 2>/dev/null)" = "$flags" ] || stale+=(-p "$package")
    done
    [ ${#stale[@]} -eq 0 ] || cargo clean --quiet "${options[@]}" "${stale[@]}"
    for package in "${packages[@]}"; do echo "$flags" >"$stamps/$package"; done
    PGO_PACKAGES=${packages[*]} PGO_FLAGS=$flags RUSTC_WRAPPER=$here/rustc.sh \
        cargo rustc "${options[@]}" --color never --message-format short --bin bellwether -- "${@:3}"
}

instrument() {
    # Counters are placed before link-time optimisation, so level 0 saves its minutes and leaves the libraries' counters as they
    # are. Unused functions stay in, so that a function that the profile lacks is always a changed one.
    compile "$work/instrumented" -Cprofile-generate -Copt-level=0 -Cdebug-assertions=off -Clink-arg=-Wl,--no-gc-sections
    # The other packages and all C code are the same in both builds.
    [ -d "$work/optimised" ] || cp -a "$work/instrumented" "$work/optimised"
}

train() {
    rm -rf "$work/counters"
    python3 "$here/train.py" "$work/instrumented/$release/bellwether" "$work/counters"
}

merge() {
    profile=$work/counters/merged.profdata
    "$profdata" merge --output "$profile" "$work"/counters/*.profraw
}

optimise() {
    local flags used said without unfit='no profile data available for function|function control flow change detected'
    # rustc only warns about a file that it cannot read, and builds without it.
    if ! said=$("$rustc" - -O --crate-type lib --emit "obj=$work/probe.o" "-Cprofile-use=$profile" </dev/null 2>&1) || [ -n "$said" ]; then
        fail "$profile is not a profile for $("$rustc" -V); run without --profile to make one."$'\n'"$said"
    fi
    # The name follows the content, so that the flags change exactly when the profile does.
    used=$work/profiles/$(sha256sum <"$profile" | cut -c-16).profdata
    cmp -s "$profile" "$used" || install -D -m 644 "$profile" "$used"
    find "$work/profiles" -type f ! -samefile "$used" -delete

    # Hot calls are inlined almost without limit. LLVM counts 99 % of all work as hot, which makes the executable too large.
    flags=$(printf '%s\n' "-Cprofile-use=$used" -Cllvm-args={-pgo-warn-missing-function,-profile-summary-cutoff-hot=950000})
    compile "$work/optimised" "$flags" "${strip[@]}" 2>&1 |
        tee "$work/build.log" | sed -uE "/$unfit/d" >&2
    without=$(grep -cE "$unfit" "$work/build.log" || true)
    echo "--- $without functions are not in the profile or have changed; $work/build.log names them" >&2
    [ "$without" -le $most_without_profile ] ||
        fail "$profile does not fit: it was made with other sources, another compiler or another target. Run without --profile to make one."
    install -m 644 "$used" "$work/bellwether.profdata"
    install -m 755 "$work/optimised/$release/bellwether" "$work/bellwether"
}

stages=(optimise)
if [ -z "$profile" ]; then
    profdata=$(find_profdata)
    check_training_tools
    stages=(instrument train merge optimise)
fi
mkdir -p "$work"
times=''
for stage in "${stages[@]}"; do
    echo "--- $stage" >&2
    SECONDS=0
    "$stage"
    times+="${times:+, }$stage $SECONDS s"
done
echo "--- $times" >&2
echo "$work/bellwether"
