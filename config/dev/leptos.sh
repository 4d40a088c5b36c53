# shellcheck shell=bash
# Runs cargo-leptos, and tests that its commands work.

leptos() {
  need_rust
  need_wasm_bindgen
  need_cargo_leptos
  if [[ $# = 0 || " $* " == *" --release "* ]] && has npm; then need_wasm_opt; fi
  [ $# = 0 ] || exec cargo leptos "$@"
  try_leptos
}

try_leptos() {
  export NODE_DATA_ROOT=$root/target/leptos-data GATEWAY_PORT=${GATEWAY_PORT:-8080}
  ! is_served || die "A gateway runs on port $GATEWAY_PORT. Stop it first: this command needs its ports."
  begin
  rm -rf "$NODE_DATA_ROOT"
  # Build in a separate step, because `cargo leptos end-to-end` exits with 0 even if its build fails.
  step leptos-build "cargo leptos build" cargo leptos build
  step leptos-end-to-end "cargo leptos end-to-end" cargo leptos end-to-end
  try_server serve cargo leptos serve
  try_server watch cargo leptos watch
  step leptos-release "cargo leptos build --release" cargo leptos build --release
  try_server release env LEPTOS_SITE_ROOT=target/leptos target/release/wiber-gateway
  finish
}

is_served() { curl --silent --output /dev/null "http://127.0.0.1:$GATEWAY_PORT/login"; }

# try_server NAME COMMAND...: starts a gateway with the command, uses it in a browser, and stops it as Ctrl-C does.
try_server() {
  local pid=ahead_$1
  ahead "$@"
  until is_served; do
    kill -0 "${!pid}" 2>/dev/null || die "${*:2} ended before it served the page"
    sleep 1
  done
  WIBER_LEPTOS_COMMAND=$1 step "leptos-$1-page" "Using the page of ${*:2}" leptos_end_to_end
  kill -INT -- "-${!pid}"
  await "$1" "Stopping ${*:2}"
}

# `cargo leptos end-to-end` calls this while it serves the page.
leptos_end_to_end() {
  need_npm end2end
  need_chromium
  playwright_project leptos
}
