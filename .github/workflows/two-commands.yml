# Runs the README's two commands on Linux and macOS, as a new user would.
name: two commands

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: two-commands-${{ github.ref }}
  cancel-in-progress: true

jobs:
  run-and-test:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, macos-15]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v6
        with: { persist-credentials: false }
      - run: rustup default "$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)"
      - name: ./dev run
        run: |
          ./dev run &
          until curl -fsS -o page.html http://127.0.0.1:8080/ 2>/dev/null; do
            kill -0 $!
            sleep 5
          done
          grep -q '\.wasm' page.html
          curl -fsS -X POST http://127.0.0.1:8080/cluster/start
          curl -fsS --retry 10 -d '{"message":"hello"}' http://127.0.0.1:8080/dm/lobby
          kill $!
          wait $!
      # With CI=true, a test that needs root or Linux would fail instead of being skipped.
      - run: CI=false ./dev test
