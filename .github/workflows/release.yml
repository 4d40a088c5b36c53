# Publishes Wiber when a tag such as v0.7.0 is pushed. Started by hand, it builds and tries everything, and publishes nothing.
# The logic is in ./dev and node/package/release. docs/internals/releasing.md says what to set up first.
name: release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]
  workflow_dispatch:

permissions:
  contents: read

concurrency: release

jobs:
  build:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm, macos-15-intel, macos-15]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v6
        with: { persist-credentials: false }
      - if: github.event_name == 'push'
        run: node/package/release check "$GITHUB_REF_NAME"
      - uses: actions/setup-python@v6
        with: { python-version: "3.11" }
      - uses: actions/setup-node@v6
        with: { node-version: 26 }
      - if: runner.os == 'Linux'
        uses: mamba-org/setup-micromamba@v2
        with: { init-shell: none }
      - run: rustup default "$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)"
      - run: ./dev package
      - run: node/package/release bundle
      - uses: actions/upload-artifact@v6
        with:
          name: bundle-${{ matrix.runner }}
          path: target/bundles
          if-no-files-found: error
          overwrite: true
      - if: matrix.runner == 'ubuntu-24.04'
        run: WIBER_BINARIES="$PWD/target/shipped" ./dev docs
      - if: matrix.runner == 'ubuntu-24.04'
        uses: actions/upload-artifact@v6
        with: { name: site, path: target/site, overwrite: true }

  publish:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
      packages: write
      id-token: write
    steps:
      - uses: actions/checkout@v6
        with: { persist-credentials: false }
      - uses: actions/setup-python@v6
        with: { python-version: "3.11" }
      - uses: actions/setup-node@v6
        # `registry-url` would add a dummy token, which check-npm takes for a login.
        with: { node-version: 26 }
      - uses: actions/download-artifact@v7
        with: { pattern: bundle-*, path: target/bundles, merge-multiple: true }
      - run: pip install -r node/package/requirements.txt
      - run: node/package/release gather
      - run: node/package/release image
      - run: node/package/release check-npm
      - if: github.event_name == 'push'
        run: node/package/release upload-npm
      - if: github.event_name == 'push'
        run: node/package/release upload-pypi
        env:
          TWINE_PASSWORD: ${{ secrets.PYPI_TOKEN }}
      - if: github.event_name == 'push'
        run: |
          buildah login --username "$GITHUB_ACTOR" --password-stdin ghcr.io <<<"$GH_TOKEN"
          node/package/release upload-image "ghcr.io/$GITHUB_REPOSITORY"
          node/package/release upload-github
        env:
          GH_TOKEN: ${{ github.token }}

  site:
    if: github.event_name == 'push'
    needs: publish
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      pages: write
      id-token: write
    environment:
      name: github-pages
      url: ${{ steps.pages.outputs.page_url }}
    steps:
      - uses: actions/download-artifact@v7
        with: { name: site, path: site }
      # The deployment fails if two attempts have left artifacts with one name.
      - uses: actions/upload-pages-artifact@v4
        with: { name: "pages-${{ github.run_attempt }}", path: site }
      - id: pages
        uses: actions/deploy-pages@v4
        with: { artifact_name: "pages-${{ github.run_attempt }}" }
