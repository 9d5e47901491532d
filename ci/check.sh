#!/usr/bin/env bash
# Everything but the tests: formatting, lints, supply chain, documentation, examples, fuzz targets and models of
# concurrency. Installs what is missing, and stops at the first step that fails.
set -euo pipefail
cd "$(dirname "$0")/.."

ci/install.sh --linters
PATH=$PATH:$PWD/target/deny/bin

# Nothing is built twice here, and the incremental caches would be a third of the disk space.
export CARGO_INCREMENTAL=0
export CARGO_TERM_COLOR="${CARGO_TERM_COLOR:-always}"

step() { printf '\n=== %s (%s s)\n' "$*" "$SECONDS"; }
step_in_time() { ci/has-time.sh "the check \"$1\"" && step "$1"; }
have() { cargo "$1" --version >/dev/null 2>&1; }

step "formatting"
cargo fmt --all --check

step "lints"
target/ruff/bin/ruff check
if command -v shellcheck >/dev/null; then
    git ls-files -z '*.sh' .ci/run | xargs -0 shellcheck
else
    ci/left-out.sh "shellcheck is not installed"
fi
cargo clippy --workspace --all-targets --locked -- -D warnings

step "the quick tests reuse the build of cargo run"
features() { cargo tree --locked --edges "$1" --prefix none --format '{p} {f}' | sed 's/ (\*)$//' | sort -u; }
if comm -23 <(features normal,build) <(features normal,build,dev) | grep .; then
    echo "the tests turn on more features of these crates; turn them on under [dependencies] in Cargo.toml too" >&2
    exit 1
fi

step "Python types"
# One file a run, because scripts in different folders share names.
{ git ls-files '*.py' ':!tests' && git ls-files 'tests/versions/*.py'; } | grep -vxFf ci/untyped.txt |
    PYTHONPATH=target/mypy xargs -n 1 python3 -m mypy --config-file ci/mypy.ini

step "supply chain"
if have deny; then
    cargo deny --all-features check licenses bans sources
    # The database may be out of reach, which says nothing about this code.
    if cargo deny fetch db >/dev/null 2>&1; then
        cargo deny --all-features check --disable-fetch advisories
    else
        ci/left-out.sh "security advisories: their database cannot be reached"
    fi
else
    ci/left-out.sh "cargo-deny: BELLWETHER_CI_DENY has switched it off"
fi

step "the manual"
ci/site.sh target/site
rm -rf target/manual
deploy/packages/manual.py target/manual
python3 ci/site/check_links.py target/manual

step "examples"
# The build of the tests has the executable; one of its own would have other features, and compile most crates again.
cargo test --workspace --locked --no-run
# Certificates (E0601) and secrets (E0310) of the examples are placeholders.
for file in config/*.yaml; do
    if said=$(NO_COLOR=1 target/debug/bellwether check -c "$file" 2>&1); then
        echo "$file: valid"
    elif other=$(grep -E '^error' <<<"$said" | grep -vE '^error\[E(0601|0310)\]'); then
        printf '%s\n' "$said"
        echo "$file: $other" >&2
        exit 1
    else
        echo "$file: valid, but for what is not found"
    fi
done

# Each of these compiles much of the code once more.
if step_in_time "the proxy compiles by itself"; then
    # The other members of the workspace turn on further features of its dependencies.
    cargo check --locked
fi

if step_in_time "fuzz targets compile"; then
    # Nothing is linked, so libFuzzer need not be compiled.
    CUSTOM_LIBFUZZER_PATH=/none/libfuzzer.a CARGO_PROFILE_DEV_DEBUG=false cargo check --locked --manifest-path tests/fuzz/Cargo.toml --target-dir target/fuzz
fi

if step_in_time "models of concurrency"; then
    # The models run in less time than optimising them would take.
    RUSTFLAGS="--cfg loom" cargo test --locked --profile dev -p bellwether-core --lib --target-dir target/loom loom_
fi

if step_in_time "documentation of the code"; then
    RUSTDOCFLAGS="-D warnings" cargo doc --workspace --no-deps --document-private-items --locked
fi
