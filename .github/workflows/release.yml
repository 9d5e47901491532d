# A tag such as v1.2.3 makes a release. See docs/contributing/releases.md.
name: release
on:
  push:
    tags: ["v[0-9]*"]
permissions:
  contents: read
jobs:
  test:
    uses: ./.github/workflows/ci.yml

  site:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v4
      - run: deploy/release/check-tag.sh "$GITHUB_REF_NAME"
      - if: vars.REGISTRY_HOST == ''
        run: echo "set the variable REGISTRY_HOST of this repository" && exit 1
      - uses: mamba-org/setup-micromamba@v2
        with: { init-shell: none }
      - run: ci/site.sh target/site
      - uses: actions/upload-artifact@v4
        with: { name: site, path: target/site, if-no-files-found: error }

  build:
    needs: site
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 180
    container:
      # Its C library is the oldest with which the executables run, and goes into the images.
      image: rust:1.100-bookworm
      # buildah needs --privileged, and --init reaps the proxy that the test of a package upgrade leaves without a parent.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$PWD"
      - run: deploy/release/install-tools.sh
      - run: deploy/release/compile.sh target/executables
      - run: deploy/packages/try.sh --binary target/executables/bellwether
      - uses: actions/download-artifact@v4
        with: { name: site, path: target/site }
      - run: deploy/release/pack.sh target/executables target/site target/parts
        env:
          SOURCE_URL: ${{ github.server_url }}/${{ github.repository }}
      - uses: actions/upload-artifact@v4
        with: { name: "parts-${{ matrix.runner }}", path: target/parts, if-no-files-found: error }

  publish:
    needs: [test, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
      REGISTRY_HOST: ${{ vars.REGISTRY_HOST }}
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with: { name: site, path: target/site }
      - uses: actions/download-artifact@v4
        with: { pattern: parts-*, path: target/parts, merge-multiple: true }
      - run: buildah login --username "$GITHUB_ACTOR" --password-stdin "$REGISTRY_HOST" <<<"$GH_TOKEN"
      - run: helm registry login --username "$GITHUB_ACTOR" --password-stdin "$REGISTRY_HOST" <<<"$GH_TOKEN"
      - run: deploy/release/publish.sh target/parts target/site "$REGISTRY_HOST/$GITHUB_REPOSITORY_OWNER" target/downloads
      - run: >-
          gh release create "$GITHUB_REF_NAME" target/downloads/* --verify-tag --prerelease=${{ contains(github.ref_name, '-') }}
          --notes "See the [changelog]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md)."

  # The site shows the latest stable release. It has its own job, so that it can be run again without publishing anything else twice.
  pages:
    needs: publish
    if: ${{ !contains(github.ref_name, '-') }}
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    concurrency: pages
    permissions:
      pages: write
      id-token: write
    environment:
      name: github-pages
      url: ${{ steps.deploy.outputs.page_url }}
    steps:
      - uses: actions/download-artifact@v4
        with: { name: site, path: site }
      - uses: actions/upload-pages-artifact@v3
        with: { name: "pages-${{ github.run_attempt }}", path: site }
      - id: deploy
        uses: actions/deploy-pages@v4
        with: { artifact_name: "pages-${{ github.run_attempt }}" }
