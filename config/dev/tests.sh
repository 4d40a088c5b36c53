# shellcheck shell=bash
# The parts of `./dev test`. They all use the same build as `./dev run`. A part named `a-b` runs the function
# `test_a_b`.

# The parts that `--all` runs in addition to `main`.
further_parts="lints more simulation lessons slow-rust slow-browser wasm page-size packages slow-libraries site live nats backups machines"
# Each of these parts runs the tests of one component, for a developer who works on it. The other parts already include
# these tests.
component_parts="node gateway page libraries"
# These targets of cargo belong to `more`. Compiling the simulation alone takes minutes.
more_targets="--bins --test sim --test time --test suite"
# A Rust test moves from `main` to `more` if its name contains any of these strings.
more_rust="money:: security:: monitoring:: ten_thousand_ behind_200_000 full_disk random:: random_logs_ liveness:: restores::
  index::tests:: $(printf 'cluster::%s:: ' jetstream rates damage new_cluster pressure restored machines retention)
  $(printf 'released::format_%s:: ' 1 2 3 4 5 6 7) tests::released:: old_groups:: table::list:: backlog::window:: raft::suite::
  consumers::tests::lanes:: consumers::tests::fates:: read::selection:: read::matching:: committed::tests:: generated_expressions
  $(printf 'cluster::%s:: ' hung_disk configuration limits log_format) $(printf 'line::%s:: ' groups::leaders libraries schedules)
  app_port::recovery:: app_port::staleness:: slow_readers:: worker_loop:: lost_nodes::"
# So do these, each of which waits for a timeout of ten seconds.
more_rust+=" head_that_never_ends no_node_comes_back ignores_a_stop cannot_set_up_its_queue learner_that_disappeared
  lost_files_again a_failed_publish_is_answered an_unavailable_cluster_is_answered cluster_forms_when_all_nodes"
# A Rust test belongs to the part `slow-rust` if its name contains any of these strings.
slow_rust="outside:: schemathesis the_suite_measures the_soak_fails bounds_hold_for_hours each_broken_invariant done_once_and_in_the_order priorities::model::"
# These tests of node/lab/sim are left out of every part of the test suite except `simulation`.
slow_simulation="mutants:: determinism:: filling:: hold_through_faults"
# The files in node/sdk/tests that belong to `main` and to `slow-libraries`. `more` has the others.
main_python="test_people.py test_app_port.py test_python.py test_tasks.py test_panics.py"
slow_python="test_manual.py test_django.py"
# A cargo option that makes the Raft engine validate its whole state at every access. `./dev run` does not use it,
# because the node would lose a sixth of its speed.
validated="--config profile.dev.package.validit.debug-assertions=true"
has_packages=""
# Runs a script of tests that has no test framework, and fails it if one of its programs has panicked.
watch_panics=$root/.cargo/watch-panics

run_tests() {
  local part parts=${*:-main}
  [[ $parts != --all ]] || parts="main $further_parts"
  for part in $parts; do
    [ "$part" != --all ] || refuse "give test either --all or some parts"
    [[ " main $further_parts $component_parts " == *" $part "* ]] || refuse "test does not know $part"
  done
  begin
  # Provide the tools now, so that a missing one is reported before the long build.
  need_rust
  need_python
  [[ $parts == node || $parts == gateway ]] || need_npm
  [[ ! " $parts " =~ \ (main|more|page|libraries|slow-browser|site|page-size|packages)\  ]] || need_chromium
  need_ps_and_xz
  [[ ! " $parts " =~ \ (main|more)\  ]] || (need_library_tools; need_schemathesis)
  need_test_programs
  build_programs
  for part in $parts; do "test_${part//-/_}"; done
  finish
}

test_main() {
  need_schemathesis
  step unit "Unit tests" rust_tests --lib "$(skipping $more_rust $slow_rust)"
  # Both of these spend much of their time waiting.
  ahead clients main_clients
  step rust "Tests with real nodes and gateways" rust_tests "$(main_targets)" "$(skipping $more_rust $slow_rust)"
  await clients "Testing the TypeScript and Python libraries, and the main ways in a browser"
  need_library_tools
  step readme "Following the README" playwright_project readme
}

main_clients() { typescript_tests && need_library_tools && main_python_tests && playwright_project browser --grep @main; }

test_more() {
  need_schemathesis
  ahead build idly cargo test $locked --no-run $more_targets
  step more-browser "Further browser tests" browser_tests --grep @more
  await build "Building the simulation"
  ahead sim "$programs/wiber-sim" --seeds 12
  step long-rust "The long Rust tests" rust_tests "--lib $(main_targets)" "$more_rust $(skipping $slow_rust)"
  step lab "Tests of simulated clusters and clocks, and of the measuring suite" \
    rust_tests "$more_targets" "$(skipping $slow_rust $slow_simulation)"
  await sim "Simulating 12 clusters"
  more_libraries
}

test_slow_rust() {
  need_schemathesis
  step slow-rust "The slow Rust tests" rust_tests --tests "$slow_rust"
  step doc "The examples in the Rust documentation" cargo test $locked --doc
}

test_simulation() {
  step simulation "The simulation's tests, with the validator of the Raft engine" cargo test $locked $validated --test sim -- --include-ignored
  step seeds "Simulating 36 clusters" "$programs/wiber-sim" --seeds 36
}

test_lessons() {
  step lessons "Recording the lessons again, and checking their endings" lessons --check
}

test_slow_browser() {
  step slow-browser "The other browser tests" browser_tests --grep-invert '@main|@more'
}

test_wasm() {
  RUSTC_WORKSPACE_WRAPPER="" step wasm "Wasm tests" \
    for_wasm cargo test $locked -p wiber-frontend --profile wasm-dev --config end2end/wasm/config.toml --test wasm
}

test_page_size() {
  WIBER_BUILD_PAGE=small step small-page "Building the gateway with the page of the packages" cargo_programs
  WIBER_BUILD_PAGE=small step page-size "Weighing the first page" playwright_project browser light.spec
  build_programs
}

test_packages() {
  need_packages
  try_packages node/package
  test_installed archive ip
  test_installed deb dpkg
  test_installed container buildah
}

test_slow_libraries() {
  need_packages
  need_django
  need_library_tools
  step slow-libraries "Django, and the examples of the manual" python_tests "$(printf 'node/sdk/tests/%s ' $slow_python)"
}

test_site() {
  need_library_tools
  need_site_tools
  step site-tests "Lints, types and tests of the site's generator" check_site
  make_site
  step site-player "Playing the site's recordings from a plain file server" playwright_project site
}

test_live() {
  step live "Sockets, streams and users while nodes and gateways are killed" playwright_project live
}

test_nats() {
  need_nats_server
  step nats "Comparing 100 sequences of calls with nats-server" compare_with_nats --seeds 0..100
}

test_backups() {
  need_nats_server
  step backups "Backups, moves from nats-server and large messages" backups_and_moves
}

test_machines() {
  if [ "${CI:-}" = true ] || { unshare --net --mount true 2>/dev/null && has ip; }; then
    need_packages
    need_nats_server
    step machines "Operating machines in network namespaces" \
      "$watch_panics" "$nats_tools/python" -B end2end/machines target/package/container/root
  else
    say "Skipping the tests with several machines: they need Linux, root and ip"
  fi
}

# The test parts for single components select cargo targets instead of packages. With `-p`, cargo would choose other
# features and compile everything again.
test_node() {
  need_schemathesis
  step rust "Unit tests, and the tests of the node, the Rust library and the command" \
    rust_tests "--lib --bins $(printf -- '--test %s ' node cli client sim storage time suite layout)"
  step sim "Simulating 36 clusters" "$programs/wiber-sim" --seeds 36
}

test_gateway() {
  need_schemathesis
  step rust "Unit tests, and the tests of the gateway" rust_tests "--lib --test gateway"
  step command "Tests of the wiber command with a gateway" rust_tests "--test cli" with_gateway
}

test_page() {
  need_schemathesis
  step rust "Unit tests" rust_tests --lib
  step browser "Browser tests" browser_tests
  test_wasm
}

test_libraries() {
  step typescript "Testing the TypeScript library" typescript_tests
  need_library_tools
  step python "Testing the Python library" main_python_tests
  more_libraries
  test_slow_libraries
  test_site
}

main_python_tests() { python_tests "$(printf 'node/sdk/tests/%s ' $main_python)"; }

more_libraries() {
  need_library_tools
  step driver "Building the Rust library's driver" cargo build $locked --example scenario-driver
  step libraries "Testing workers, and all three libraries under faults" \
    python_tests node/sdk/tests "$(printf -- '--ignore=node/sdk/tests/%s ' $main_python $slow_python)"
}

# Links the test build's programs as `./dev package` does, and packages them. Later calls do nothing.
need_packages() {
  [ -z "$has_packages" ] || return 0
  find_old_glibc
  WIBER_GLIBC=$glibc step portable "Linking the programs for the packages" cargo_programs
  # Use gzip, because these packages are only for tests, and xz would take half of the step's time.
  WIBER_DEB_COMPRESSION=gzip step package "Making the packages" make_packages
  has_packages=1
}

# Prints cargo's options for all native integration tests that `more_targets` lacks.
main_targets() {
  local name script='JSON.parse(fs.readFileSync(0)).packages.flatMap((one) => one.targets)
    .filter((target) => target.kind[0] === "test").map((target) => target.name).join(" ")'
  for name in $(cargo metadata --no-deps --format-version 1 | node --print "$script"); do
    [[ " $more_targets wasm " == *" $name "* ]] || printf -- '--test %s ' "$name"
  done
}

skipping() { printf -- '--skip %s ' "$@"; }

# rust_tests TARGETS [FILTERS]: TARGETS are options of cargo, and FILTERS go to the tests.
rust_tests() {
  # The tests of full disks are marked as ignored, because they need mount namespaces. The other ignored tests need a
  # released node or the validator, or are started by other tests.
  local ignored="--include-ignored --skip cluster::upgrade:: --skip fake_node::fake_node --skip assertions::"
  local runner="cargo test --no-fail-fast"
  if [ "${CI:-}" != true ] && ! unshare -rm mount -t tmpfs tmpfs /tmp 2>/dev/null; then
    [[ ${2:-} == *"--skip full_disk"* ]] || echo "Skipping the tests of full disks: they need Linux and mount namespaces."
    ignored=""
  fi
  if has cargo-nextest; then runner="cargo nextest run --config-file config/nextest.toml"; fi
  RUST_TEST_THREADS=6 $runner $locked $1 -- $ignored ${2:-} 2>&1 | count_passes
}

# Replaces a test runner's line for each passed test by one line for every 50 tests.
count_passes() {
  local line passed=0
  while IFS= read -r line; do
    case $line in
      *" PASS ["* | "test "*" ... ok") [ $((++passed % 50)) != 0 ] || echo "    $passed tests have passed so far" ;;
      *) printf '%s\n' "$line" ;;
    esac
  done
}

# typescript_tests [VARIABLES]
# shellcheck disable=SC2120 # `step` passes them.
typescript_tests() {
  build_typescript && env PATH="$binaries:$root/node/sdk/node_modules/.bin:$PATH" "$@" \
    node --import ./node/sdk/build/panics.mjs --test node/sdk/build/*.test.mjs
}

# python_tests FILES [OPTIONS]
python_tests() {
  # The tests start hundreds of programs, and each would compile the library again.
  python3 -m compileall -q --invalidation-mode checked-hash node/sdk/python/wiber && build_typescript &&
    pytest --quiet -p no:cacheprovider --numprocesses 5 $1 ${2:-}
}

playwright_project() { (cd end2end && playwright test "--project=$1" "${@:2}"); }

browser_tests() {
  need_nats_server
  WIBER_PYTHON_TOOLS=$nats_tools playwright_project browser "$@"
}

compare_with_nats() { PYTHONPATH=node/sdk/tests "$watch_panics" python3 -B end2end/nats/sequences --nats-server "$nats_tools/nats-server" --wiber-node "$binaries/wiber-node" "$@"; }

# Without micromamba there is no S3 server, and all backups go to folders.
backups_and_moves() {
  local home=$tools/minio-$minio_version minio=""
  if has micromamba; then need_conda minio "$home" "minio-server=$minio_version"; fi
  [ ! -x "$home/bin/minio" ] || minio=$home/bin/minio
  PYTHONPATH=node/sdk/tests "$watch_panics" "$nats_tools/python" -B end2end/backups "$binaries" --nats-server "$nats_tools/nats-server" ${minio:+--minio "$minio"} "$@"
}

# test_installed WAY PROGRAM [ARGS]: installs Wiber by the method WAY, which needs PROGRAM, and tests the installation.
test_installed() {
  if [ "${CI:-}" = true ] || { unshare --net --mount true 2>/dev/null && has ip && has "$2"; }; then
    step "$1" "Installing and using the $1" end2end/installed/run "$1" "${@:3}"
  else
    say "Skipping the installation test of the $1: it needs Linux, root and $2"
  fi
}

e2e() {
  begin
  need_npm
  need_chromium "$@"
  need_ps_and_xz
  need_test_programs
  build_programs
  step browser "Browser tests" browser_tests "$@"
  finish
}

# Runs the lessons, which show what a client sees when a part of the cluster is broken on purpose. They are built
# without the Raft engine's validator, because it would stop a broken run before the client saw the damage.
lessons() {
  need_rust
  WIBER_BUILD_PAGE=1 cargo build $locked --bin wiber-lessons --example hello &&
    "$programs/wiber-lessons" style/public/recordings "$@"
}

sim() {
  need_rust
  cargo build $locked $validated --bin wiber-sim --example hello
  exec "$programs/wiber-sim" "$@"
}
