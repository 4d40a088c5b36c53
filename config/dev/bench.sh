# shellcheck shell=bash
# Runs the benchmarks. They measure programs that are built the same way as by `cargo install`.

bench_rows="jobs latency pipelined parallel kilobyte large groups subscribers jetstream applications failover silence clocks history conversations topics keys delayed work"

bench() {
  case ${1:-} in
    page) bench_page "${@:2}" ;;
    chat) bench_chat "${@:2}" ;;
    live) bench_live "${@:2}" ;;
    growth) build_release; PYTHONPATH=node/sdk/tests python3 -B end2end/bench/growth "${@:2}" ;;
    tasks) build_release; PYTHONPATH=node/sdk/python python3 -B node/sdk/tests/bench_tasks.py "${@:2}" ;;
    node-tasks) need_npm; build_release; build_typescript; PATH=$binaries:$PATH node node/sdk/build/bench-tasks.mjs "${@:2}" ;;
    "" | -* | soak | soak-queue) bench_suite "$@" ;;
    *) [[ " $bench_rows " == *" $1 "* ]] || refuse "bench does not know $1"
      bench_suite "$@" ;;
  esac
}

# Not run through `step`, because the figures must go straight to the terminal, and Ctrl-C must reach the benchmark.
bench_suite() {
  build_release
  if has npm; then
    need_npm
    step typescript "Building the TypeScript library" build_typescript
  fi
  # Build the suite separately from `wiber`. A joint build would change Tokio's features and recompile all programs.
  step suite "Building the measuring suite" cargo build --release $locked -p wiber-suite
  [ -z "${WIBER_BENCH_DIR:-}" ] || WIBER_BENCH_DIR=$(from_caller "$WIBER_BENCH_DIR")
  exec "$builds"/release/wiber-bench-suite "$@"
}

bench_chat() {
  local main=$root/end2end/build/bench/chat/main.js plan
  [ "$(uname -s)" = Linux ] || die "This benchmark reads /proc, so it needs Linux."
  need_npm end2end
  # Compile ahead, so that no loader for TypeScript adds to the rival's processor time.
  step chat-bench "Compiling the benchmark" tsc --project end2end/bench/chat
  plan=$(cd "$caller_dir" && node "$main" --plan "$@") || exit
  [ "$plan" != build ] || build_release
  cd "$caller_dir" && exec node "$main" "$@"
}

bench_live() {
  [ "$(uname -s)" = Linux ] || die "This benchmark reads /proc, so it needs Linux."
  need_python
  build_release
  need_npm
  need_nats_server
  PATH=$nats_tools:$PATH playwright_project live-bench "$@"
}

bench_page() {
  build_release
  need_npm
  need_chromium
  playwright_project page-bench "$@"
}
