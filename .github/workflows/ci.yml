name: ci
on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
permissions:
  contents: read
concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true
jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      # The image in which release.yml builds the executables.
      image: rust:1.100-bookworm
      # Tests that need namespaces are skipped without --privileged. A zero-downtime upgrade leaves a process without a parent, which
      # --init reaps when it exits. PostgreSQL and Chromium use shared memory, of which Docker allows only 64 MiB by default.
      options: --privileged --init --shm-size 1g
    env:
      LANG: C.UTF-8
    steps:
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$PWD"
      - uses: actions/cache@v4
        with:
          path: |
            /usr/local/cargo/registry
            target
          key: cargo-bookworm-${{ hashFiles('Cargo.lock') }}
          restore-keys: cargo-bookworm-
      - uses: mamba-org/setup-micromamba@v2
        with: { init-shell: none }
      - name: Install cargo-nextest
        run: |
          micromamba create --quiet --yes --prefix /opt/nextest --override-channels --channel conda-forge cargo-nextest=0.9.132
          ln -s /opt/nextest/bin/cargo-nextest /usr/local/bin/
      # A release leaves out no step for lack of time.
      - run: .ci/run ${{ github.ref_type == 'tag' && '--all' || '' }}
      - name: Show what was skipped
        if: ${{ !cancelled() }}
        run: if [ -s target/left-out.txt ]; then sort -u target/left-out.txt | sed 's/^/::warning::/'; fi
