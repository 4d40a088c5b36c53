# shellcheck shell=bash
# The tests that take too long for `./dev test --all`, or need other builds.

# The previous release. Older ones cannot work beside today's programs.
release=aed63070

# Runs the randomised searches of `./dev test` at sizes large enough to find rare bugs.
trials() {
  begin
  need_python
  build_release
  need_nats_server
  step nats "Comparing 300 sequences of calls with nats-server" compare_with_nats --seeds 0..300
  step backups "Backups, moves from nats-server and large messages (20 GB of disk)" backups_and_moves --trials --gigabytes 5
  need_npm
  WIBER_ROUNDS=5 step live "Sockets and users through kills, and beside a user who floods" playwright_project live-trials
  if has nft && has ip && unshare --net true 2>/dev/null; then
    step stale "Users through cuts, freezes and slow links" \
      unshare --net sh -c 'ip link set lo up && cd end2end && playwright test --project=live-trials stale.trial'
  else
    say "Skipping the users through cuts and slow links: they need Linux, root, ip and nft"
  fi
  need_library_tools
  step orders "1,000 orders with steps, while workers and leaders are killed" \
    env WIBER_ORDERS=1000 pytest --quiet -rP --show-capture=stdout -p no:cacheprovider node/sdk/tests/test_orders.py
  step typescript-build "Compiling the TypeScript library" build_typescript
  step following "Changing the cluster under running programs" \
    env WIBER_FOLLOWING=1 pytest --quiet --numprocesses 3 -p no:cacheprovider node/sdk/tests/test_following.py
  step fuzz "Fuzzing the client port" env WIBER_FUZZ_SESSIONS=10000 cargo test $locked $validated --test sim fuzz::
  step restored "Simulating 200 clusters with restored folders" "$programs/wiber-sim" --restored --seeds 200
  step filling "Simulating 100 clusters with full disks" "$programs/wiber-sim" --filling --seeds 100
  step history "Simulating 1,000 histories with damaged indexes" "$programs/wiber-sim" --history --seeds 1000
  step full-queue "Simulating 200 queues on full disks" "$programs/wiber-sim" --full-queue --seeds 200
  step steps "Simulating 300 clusters with steps and children" "$programs/wiber-sim" --steps --seeds 300
  step chat "Simulating 200 clusters in which people talk" "$programs/wiber-sim" --chat --seeds 200
  step gateway "Simulating 1,000 gateways" "$programs/wiber-sim" --gateway --seeds 1000
  step pairs "Simulating 180 clusters with pairs of features" "$programs/wiber-sim" --pairs --seeds 180
  step restore-queue "Simulating 300 restores of a queue" "$programs/wiber-sim" --restore-queue --seeds 300
  step sim "Simulating 1,000 clusters" "$programs/wiber-sim" --seeds 1000
  finish
}

frameworks() {
  begin
  has micromamba || die "This command installs other versions of Python and Node with micromamba, which is missing."
  [ "$binaries" != "$programs" ] || build_programs
  python_frameworks
  node_frameworks
  finish
}

node_frameworks() {
  need_npm
  step node-frameworks "Installing the frameworks for Node" npm ci --prefix node/sdk/frameworks --ignore-scripts --no-audit --no-fund
  step typescript "Compiling the TypeScript library" build_typescript
  step typescript-frameworks "Compiling its tests with frameworks" node/sdk/node_modules/.bin/tsc --project node/sdk/frameworks
  step node-tests "Testing the library in the frameworks" \
    env PATH="$binaries:$PATH" node --test node/sdk/frameworks/build/frameworks/frameworks.test.mjs
  need_test_programs
  need_library_tools
  step orms "Running the outbox's recipes with four ORMs" pytest --quiet -rs -p no:cacheprovider node/sdk/tests/trial_orms.py
}

python_frameworks() {
  local homes version
  homes=$tools/frameworks-$(cksum <node/sdk/requirements-frameworks.txt | cut -d' ' -f1)
  for version in $oldest_python $newest_python; do
    [ -f "$homes-$version/installed" ] ||
      step "install-$version" "Installing Python $version and its frameworks" install_python "$homes-$version" "$version"
    step "python-$version" "Testing the library with Python $version" \
      env PATH="$homes-$version/bin:$homes-$oldest_python/bin:$PATH" WIBER_FRAMEWORKS=1 PYTHONDONTWRITEBYTECODE=1 \
      WIBER_DJANGO_PYTHON="$homes-$version/bin/python" \
      pytest --quiet -p no:cacheprovider -k "not guide" node/sdk/tests/test_{frameworks,tasks,calls,workers,django}.py
  done
}

outbox() {
  begin
  build_release
  need_npm
  need_test_programs
  need_library_tools
  step typescript "Building the TypeScript library" build_typescript
  step outbox "Trying and measuring the outbox" pytest --quiet -rs --capture=no -p no:cacheprovider node/sdk/tests/trial_outbox.py "$@"
  finish
}

# Installs the last commit with the README's command. Checks that the installed gateway serves the same page as a
# release build.
test_install() {
  local into=$root/target/install
  begin
  git diff --quiet HEAD || die "This command installs the last commit, and compares it with this folder. Commit your changes first."
  build_release
  need_npm
  need_chromium
  need_test_programs
  rm -rf "$into"
  step install "Installing with cargo" install_as_readme_says "$into"
  step same-page "Comparing the installed page with that of the release build" \
    diff <(version_and_page target/release) <(version_and_page "$into/bin")
  WIBER_BINARIES=$into/bin step browser "Browser tests" browser_tests
  test_installed folder ip "$into/bin"
  finish
}

install_as_readme_says() {
  local command quoted='"$url"'
  command=$(grep -m 1 'cargo install --locked' README.md) &&
    (cd / && CARGO_INSTALL_ROOT=$1 url=file://$root bash -xc "${command/<url>/$quoted}")
}

# Prints the gateway's version and the paths of its page's files. The paths contain content hashes, so equal paths prove
# equal files.
version_and_page() {
  "$1/wiber-gateway" --version
  grep -aoE '/pkg/wiber\.[0-9a-f]{16}(\.css|/main\.wasm)' "$1/wiber-gateway" | sort -u | grep . || echo "no page in $1"
}

upgrade() {
  local node=$root/target/upgrade/wiber-node-$release
  git rev-parse --quiet --verify "$release^{commit}" >/dev/null ||
    die "This clone does not have the release $release. A shallow clone needs: git fetch --unshallow"
  begin
  need_rust
  [ -x "$node" ] || step "build-$release" "Building the node of $release" build_released "$release" "$node" wiber-node -p wiber-node
  step "upgrade-$release" "Upgrading a cluster of $release node by node, and going back" \
    env WIBER_RELEASED_NODE="$node" cargo test $locked --test node upgrade:: -- --ignored
  pair_libraries "$release" "$node"
  upgrade_chat "$release" "$node"
  test_as_released "$release"
  finish
}

# test_as_released COMMIT: runs the commit's unchanged library tests against today's libraries and nodes.
test_as_released() {
  local sdk=$root/target/upgrade/tests-$1/node/sdk
  # CHANGELOG.md tells the users of these releases to set the two variables.
  local -x WIBER_INSECURE=true WIBER_APP_RECOVERY_NEEDS_HISTORY=false
  need_npm
  need_django
  need_library_tools
  [ "$binaries" != "$programs" ] || build_programs
  step driver "Building the Rust library's driver" cargo build $locked --example scenario-driver
  step "tests-$1" "Combining the library tests of $1 with today's libraries" unpack_released_tests "$1" "$sdk"
  step "typescript-$1" "Running the TypeScript tests of $1" released_typescript_tests "$sdk"
  step "python-$1" "Running the Python tests of $1" released_python_tests "$sdk" --numprocesses 5
  step "django-$1" "Running the Django tests of $1" released_django_tests "$sdk"
}

# unpack_released_tests COMMIT SDK: makes SDK a `node/sdk` with the commit's tests, and with today's libraries and tools.
unpack_released_tests() {
  local tree=${2%/node/sdk}
  rm -rf "$tree" && mkdir -p "$2/node_modules" "$2/typescript" &&
    git archive "$1" node/sdk/tests node/sdk/package.json node/sdk/tsconfig.json docs | tar -xf - -C "$tree" &&
    # These tests load modules by paths that no manual shows, or test the programs of earlier releases.
    rm "$2"/tests/{test_{surfaces,released_types,older_programs}.py,older-programs.test.mts} &&
    sed -i.old 's/^from wiber import threads/from wiber.connections import threads/; s/"wiber.outbox.writing/"wiber.jobs.outbox.writing/' "$2"/tests/*.py &&
    # Log format 4 is not served.
    sed -i.old 's/params=\[8, 4\]/params=[8]/' "$2"/tests/conftest.py &&
    cp -R node/sdk/python "$2" &&
    cp -R node/sdk/typescript/{src,package.json,tsconfig.json} "$2/typescript" &&
    ln -s "$root"/node/sdk/node_modules/{*,.bin} "$2/node_modules" &&
    ln -sfn ../typescript "$2/node_modules/wiber" &&
    python3 -m compileall -q "$2/python/wiber" &&
    (cd "$tree" && build_typescript)
}

# excused SDK LANGUAGE: prints the excused tests of that language in the release that SDK was made of, one on each line.
excused() {
  local tree=${1%/node/sdk}
  sed -n "s/^${tree##*/tests-} $2 //p" "$root/config/dev/excused-tests.txt"
}

# released_typescript_tests SDK [OPTIONS]
released_typescript_tests() {
  local titles
  titles=$(excused "$1" typescript | sed 's/[][\\.*+?^$(){}|/]/\\&/g' | paste -sd '|' -)
  # A pattern that matches an empty title would skip every test.
  (cd "$1/../.." && PATH="$binaries:$PATH" node --test --test-skip-pattern "^(${titles:-no title})\$" "${@:2}" node/sdk/build/*.test.mjs)
}

# `test_manual.py` is no test of the libraries, because it installs the release's packages by its manual.
released_python_tests() {
  released_pytest "$1" tests --ignore=tests/test_{manual,django}.py "${@:2}"
}

# With WIBER_FRAMEWORKS, these tests take the library from its folder. The guides need packages, like the manual.
released_django_tests() { WIBER_FRAMEWORKS=1 released_pytest "$1" tests/test_django.py -k "not guide"; }

# released_pytest SDK ARGS
released_pytest() {
  local skipped
  skipped=$(excused "$1" python | sed 's|^|--deselect=tests/|')
  # With GIT_DIR, the tests can unpack earlier releases although they run below target/.
  (GIT_DIR=$(git rev-parse --absolute-git-dir) && export GIT_DIR && cd "$1" && WIBER_BINARIES=$binaries WIBER_DRIVER=$programs/examples/scenario-driver \
    pytest --quiet -p no:cacheprovider --rootdir . $skipped "${@:2}")
}

# upgrade_chat COMMIT NODE
upgrade_chat() {
  local gateway=$root/target/upgrade/wiber-gateway-$1
  need_npm end2end
  [ -x "$gateway" ] ||
    WIBER_BUILD_PAGE=0 step "gateway-$1" "Building the gateway of $1" build_released "$1" "$gateway" wiber-gateway -p wiber-page
  [ "$binaries" != "$programs" ] || build_programs
  WIBER_RELEASED_NODE=$2 WIBER_RELEASED_GATEWAY=$gateway \
    step "chat-$1" "Upgrading the nodes and gateways of $1 while users chat" playwright_project upgrade
}

# pair_libraries COMMIT NODE
pair_libraries() {
  need_python
  need_npm
  need_library_tools
  step typescript "Building the TypeScript library" build_typescript
  step programs "Building the node and the wiber command" cargo build $locked --bin wiber-node --bin wiber --test node --example pairing
  step "pairing-$1" "Building a program with the Rust library of $1" build_released "$1" "$2-pairing" examples/pairing -p wiber-client --example pairing
  step "pairings-$1" "Pairing the libraries of $1 with today's, through an upgrade" \
    env WIBER_BINARIES="$programs" WIBER_RELEASED_COMMIT="$1" WIBER_RELEASED_NODE="$2" \
    pytest --quiet -p no:cacheprovider node/sdk/tests/test_pairings.py
}

# build_released COMMIT FILE PROGRAM CARGO-ARGS: builds a program with the sources of a commit, and copies it to FILE.
build_released() {
  local folder=$root/target/upgrade
  rm -rf "$folder/source"
  mkdir -p "$folder/source/node/client/examples"
  # The releases lack the crate that records panics.
  sed '/wiber_panics::/d' node/sdk/tests/pairing.rs >"$folder/source/node/client/examples/pairing.rs"
  # `tar -m` gives the files the current time. Cargo then sees them as newer than anything built from another release,
  # and rebuilds.
  git archive "$1" | tar -xmf - -C "$folder/source" &&
    CARGO_TARGET_DIR=$folder CARGO_PROFILE_DEV_DEBUG=false cargo build --locked --manifest-path "$folder/source/Cargo.toml" \
      --config profile.dev.package.wiber-node.opt-level=0 "${@:4}" &&
    cp "$folder/debug/$3" "$2"
}
