# shellcheck shell=bash
# Runs the steps of `./dev`. Each step prints its description, saves its output in target/dev/<step>.log, and records
# its duration.

logs=$root/target/dev
not_awaited=""
passed_tests=0

say() { printf '\n==> %s\n' "$*"; }

die() { printf '\ndev: %s\n' "$*" >&2; exit 1; }

refuse() { echo "dev: $* (see ./dev help)" >&2; exit 2; }

has() { command -v "$1" >/dev/null 2>&1; }

# Prints the absolute form of a path that is relative to the caller's working directory. The shell leaves the `~`
# of `--config=~/file` and of a quoted path alone.
from_caller() { case $1 in /*) echo "$1" ;; [~]/*) echo "$HOME${1#?}" ;; *) echo "$caller_dir/$1" ;; esac; }

# recorded NAME COMMAND...: runs the command, and records its wall and processor time.
recorded() {
  local name=$1 times=$logs/$1.$$.time status=0 TIMEFORMAT='%0R %0U %0S' wall user system
  shift
  # Run `time` in its own subshell, so that it does not count other steps that end meanwhile.
  ({ time { ("$@") </dev/null 2>&1; }; } 2>"$times") || status=$?
  read -r wall user system <<<"$(tail -n 1 "$times")"
  rm "$times"
  printf '%6d s %9d s  %-22s %s\n' "$wall" $((user + system)) "$name" "$([ "$status" = 0 ] && echo ok || echo FAILED)" >>"$logs/timings"
  return "$status"
}

# step NAME WHAT COMMAND...: runs the command, shows its output and saves the output in a log file.
step() {
  local name=$1 what=$2
  shift 2
  mkdir -p "$logs"
  say "$what"
  recorded "$name" "$@" | tee "$logs/$name.log" || die "this failed: $what (log: target/dev/$name.log)"
  add_passed_tests "$name"
}

# ahead NAME COMMAND...: starts a step in the background. `await NAME WHAT` waits for it and shows its output.
ahead() {
  # Enable job control, so that the step gets its own process group. `end_ahead` can then end all of the step's
  # processes.
  set -m
  recorded "$@" >"$logs/$1.log" 2>&1 &
  set +m
  printf -v "ahead_$1" %s $!
  not_awaited="$not_awaited $1"
  trap end_ahead EXIT
  trap 'exit 130' INT TERM HUP
}

await() {
  local pid=ahead_$1 status=0
  say "$2"
  wait "${!pid}" || status=$?
  not_awaited=${not_awaited/ $1/}
  cat "$logs/$1.log"
  [ "$status" = 0 ] || die "this failed: $2 (log: target/dev/$1.log)"
  add_passed_tests "$1"
}

end_ahead() {
  local pid name
  for pid in $(jobs -pr); do kill -- "-$pid" 2>/dev/null || true; done
  for name in $not_awaited; do
    say "The end of target/dev/$name.log, from a step in the background"
    tail -n 30 "$logs/$name.log"
  done
}

# Runs a command at the lowest processor priority.
idly() { nice -n 19 "$@"; }

begin() { mkdir -p "$logs"; rm -f "$logs/timings" "$logs"/*.time; }

# Prints the time of each step, and then the number of tests that have passed.
finish() {
  say "Time per step"
  printf '%8s %11s\n' wall processor
  cat "$logs/timings"
  awk '$2 == "s" { sum += $3 } END { printf "%18d s  all steps\n", sum }' "$logs/timings"
  # A failed test would have ended the run at its step.
  [ "$passed_tests" = 0 ] || printf '\n%d passed, 0 failed\n' "$passed_tests"
}

# add_passed_tests NAME: reads the closing lines of nextest, cargo, Playwright, pytest, Node or the wasm tests in a
# step's log.
add_passed_tests() {
  passed_tests=$(LC_ALL=C sed $'s/\x1b\\[[0-9;]*m//g' "$logs/$1.log" | LC_ALL=C awk -v sum="$passed_tests" '
    /^ +Summary |^test result: |^wasm: |^ *[0-9]+ passed/ { for (i = 2; i <= NF; i++) if ($i ~ /^passed/) sum += $(i - 1) }
    /^(#|ℹ) pass [0-9]+$/ { sum += $3 }
    END { print sum }')
}
