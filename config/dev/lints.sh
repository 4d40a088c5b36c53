# shellcheck shell=bash
# Checks formatting, lints and types.

check() {
  begin
  test_lints
  finish
}

test_lints() {
  need_rust
  need_component rustfmt fmt
  need_component clippy clippy
  # Run these beside the other lints, which use only one processor. With little memory, they take turns.
  [ "$compilers" -lt 4 ] || ahead clippy clippy
  # With the page's folder and profile, the lints and the page share their compiled macros and build scripts.
  ahead wasm_clippy for_wasm clippy -p wiber-frontend --profile wasm-dev --config end2end/wasm/config.toml
  check_without_compiling
  need_library_tools
  need_nats_server
  step typescript "Building the TypeScript library" build_typescript
  step libraries-lint "Lints and types of the Python and TypeScript libraries" check_libraries
  step python-lint "Lints and types of the other tests in Python" \
    check_python end2end/{machines,backups,bench/growth,nats/sequences,nats/nats-server} node/broker/src/cron
  await wasm_clippy "Lints, wasm"
  [ "$compilers" -ge 4 ] || ahead clippy clippy
  await clippy "Lints, native (their progress is in target/dev/clippy.log)"
}

clippy() {
  [ "${CI:-}" != true ] || export CARGO_INCREMENTAL=0
  WIBER_BUILD_PAGE=0 cargo clippy $locked "$@" --all-targets -- -D warnings
}

check_without_compiling() {
  need_npm
  step fmt "Formatting" cargo fmt --all --check
  step tsc "Types of the browser tests" tsc --noEmit --project end2end
  step biome "Lints of the chat's benchmark and upgrade" check_end2end
  step client-deps "Dependencies of the client library" check_client_dependencies
  step downloads "The names of the downloads of ./dev on each platform" config/dev/test-downloads
  if has micromamba; then
    need_conda actionlint "$tools/actionlint-$actionlint_version" "actionlint=$actionlint_version"
    step workflow "The workflows" "$tools/actionlint-$actionlint_version/bin/actionlint" .github/workflows/*.yml
    need_conda shellcheck "$tools/shellcheck-$shellcheck_version" "shellcheck=$shellcheck_version"
    step scripts "The scripts of ./dev" "$tools/shellcheck-$shellcheck_version/bin/shellcheck" \
      --severity warning --exclude SC2048 --external-sources --check-sourced dev config/dev/test-downloads .ci/run .cargo/{compile,run,watch-panics}
  else
    say "Skipping the lints of the workflows and of the scripts: they need micromamba"
  fi
  if find_cargo_deny; then
    step deny "Licences, sources and banned crates" cargo deny $locked check bans licenses sources
    # Skip the security advisories in CI: their database comes from the network and changes daily, so results would
    # vary.
    if [ "${CI:-}" != true ] && cargo deny fetch db >/dev/null 2>&1; then
      step advisories "Known vulnerabilities" cargo deny check advisories
    else
      say "Skipping known vulnerabilities: this is CI, or the advisory database cannot be downloaded"
    fi
  else
    say "Skipping cargo-deny: it is not installed, and no prebuilt one can be downloaded"
    printf '%22s%-22s skipped\n' "" deny >>"$logs/timings"
  fi
  # Run these tools only if they are installed already, because they take minutes to build.
  if has leptosfmt; then step leptosfmt "leptosfmt" leptosfmt --check app/src; fi
  if has typos; then step typos "typos" typos; fi
  if has cargo-machete; then step machete "cargo-machete" cargo machete; fi
}

# Fails if the client library depends on a crate that only the `wiber` command needs.
check_client_dependencies() {
  local tree
  tree=$(cargo tree $locked -p wiber-client -e normal --prefix none) || return
  if grep -E '^(clap|clap_complete|hdrhistogram|chrono) ' <<<"$tree"; then
    echo "The client library must not depend on these crates: \`cargo tree -p wiber-client -i <crate>\` shows why one of them does."
    return 1
  fi
}

check_end2end() { (cd end2end && ../node/sdk/node_modules/.bin/biome ci --error-on-warnings); }

check_libraries() {
  ruff check --no-cache node/sdk node/package end2end/installed &&
    ruff format --no-cache --check node/sdk node/package end2end/installed &&
    PYTHONPATH=node/sdk/python lint-imports --no-cache --no-logo node/sdk/importlinter.toml &&
    mypy --strict --cache-dir target/mypy --python-version 3.10 node/sdk/python/wiber &&
    MYPYPATH=node/sdk/python mypy --strict --cache-dir target/mypy node/sdk/tests node/package/*.py end2end/installed/*.py &&
    (cd node/sdk && biome ci --error-on-warnings && tsc && tsc --project examples/chat)
}

check_site() {
  ruff check --no-cache docs/site && ruff format --no-cache --check docs/site &&
    mypy --strict --cache-dir target/mypy-site --python-executable "$site_tools/bin/python" docs/site/*.py &&
    pytest --quiet -p no:cacheprovider docs/site
}

check_python() {
  local folder
  for folder in "$@"; do
    "$nats_tools/ruff" check --no-cache "$folder" && MYPYPATH=node/sdk/tests "$nats_tools/mypy" --strict --cache-dir target/mypy "$folder" || return
  done
}
