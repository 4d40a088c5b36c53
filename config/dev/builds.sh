# shellcheck shell=bash
# Builds the programs, the packages and the manual.

# `need_rust` moves these two to the developer's own target folder.
builds=$root/target
programs=$builds/debug
# The folder of the three programs that the black-box tests run.
binaries=${WIBER_BINARIES:-$programs}
export WIBER_BINARIES=$binaries

# Builds the programs for `./dev run` and the tests. The targets include an example, so that cargo selects the same
# features as for the tests. `cargo test` then reuses these crates without recompiling them.
build_programs() {
  need_rust
  export WIBER_BUILD_PAGE=1
  step binaries "Building the node, the gateway with its page, and the wiber command (the README says how long the first time takes)" \
    page_beside_programs
}

# Cargo would reach the page last, and then compile it alone. The build script of server/page finds this work done, or
# repeats it and shows its errors. Runs as a step, so the traps belong to a subshell.
page_beside_programs() {
  if [ "$compilers" -ge 4 ]; then
    # In a process group of its own, so that it can be ended when the build fails or is interrupted.
    set -m
    for_wasm env CARGO_ENCODED_RUSTFLAGS=--cfg=erase_components RUSTC_WORKSPACE_WRAPPER= ${CARGO_BUILD_JOBS:+CARGO_BUILD_JOBS=1} \
      cargo page >"$logs/page.log" 2>&1 &
    set +m
    page_group=$!
    trap 'kill -- "-$page_group" 2>/dev/null || true' EXIT
    trap 'exit 130' INT TERM HUP
  fi
  cargo_programs
}

cargo_programs() { cargo build $locked --bin wiber --bin wiber-node --bin wiber-gateway --example hello; }

# Builds the programs as `cargo install` does, for measurements.
build_release() {
  need_rust
  step release "Building the three programs for speed" cargo build --release $locked -p wiber
  [ "$binaries" != "$programs" ] || binaries=$builds/release
  WIBER_BINARIES=$binaries
}

build_typescript() { (cd node/sdk && node_modules/.bin/tsc --project typescript && node_modules/.bin/tsc); }

package() {
  case "$*" in
    "") optimised_packages ;;
    --quick) quick_packages ;;
    *) refuse "package takes only --quick" ;;
  esac
}

quick_packages() {
  need_npm node/sdk
  build_programs
  step package "Making the packages for pip and npm" make_packages --libraries
}

optimised_packages() {
  need_rust
  find_old_glibc
  need_npm node/sdk
  need_package_tools
  # Compile for macOS 11.0, the version that the wheel declares. By default, C code would be compiled for the newest
  # macOS.
  [ "$(uname -s)" != Darwin ] || export MACOSX_DEPLOYMENT_TARGET=11.0
  step shipped "Building the three programs with all optimisations" \
    env WIBER_GLIBC="$glibc" cargo build $locked --profile shipped -p wiber
  WIBER_BINARIES=$builds/shipped step package "Making the packages" make_packages
  try_packages
}

# make_packages [--libraries]
# shellcheck disable=SC2120 # `step` passes it.
make_packages() {
  rm -rf node/sdk/typescript/dist
  node/sdk/node_modules/.bin/tsc --project node/sdk/typescript && node/package/build "$@"
}

# try_packages [FURTHER-TESTS]
try_packages() {
  need_package_tools
  step try-packages "Installing the packages and running their programs" env WIBER_GLIBC="$glibc" \
    "$package_tools/bin/python" -m pytest --quiet -rs -p no:cacheprovider -o tmp_path_retention_policy=failed end2end/installed "$@"
}

docs() {
  need_site_tools
  [ "$binaries" != "$programs" ] || build_programs
  make_site
}

make_site() {
  step site "Building the manual's site, and checking its links" \
    "$site_tools/bin/python" -B docs/site/build.py "$binaries" target/site
}

pictures() {
  begin
  need_npm
  need_chromium
  build_programs
  step pictures "Taking the pictures" playwright_project pictures
  finish
}
