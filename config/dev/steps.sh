# shellcheck shell=bash
# Runs the steps of `./dev`. Each step prints its description, saves its output in target/dev/<step>.log, and records
# its duration.

logs=$root/target/dev
not_awaited=""

say() { printf '\n==> %s\n' "$*"; }

die() { printf '\ndev: %s\n' "$*" >&2; exit 1; }

refuse() { echo "dev: $* (see ./dev help)" >&2; exit 2; }

has() { command -v "$1" >/dev/null 2>&1; }

# Prints the absolute form of a path that is relative to the caller's working directory.
from_caller() { case $1 in /*) echo "$1" ;; *) echo "$caller_dir/$1" ;; esac; }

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
  local name
  say "Time per step"
  printf '%8s %11s\n' wall processor
  cat "$logs/timings"
  awk '$2 == "s" { sum += $3 } END { printf "%18d s  all steps\n", sum }' "$logs/timings"
  for name in $(awk '$2 == "s" && !seen[$5]++ { print $5 }' "$logs/timings"); do cat "$logs/$name.log"; done | count_tests
}

# Adds up the closing lines of nextest, cargo, Playwright, pytest, Node and the wasm tests.
count_tests() {
  sed $'s/\x1b\\[[0-9;]*m//g' | awk '
    /^ +Summary |^test result: |^wasm: |^ *[0-9]+ (passed|failed)/ {
      for (i = 2; i <= NF; i++) if ($i ~ /^(passed|failed)/) count[substr($i, 1, 4)] += $(i - 1)
    }
    /^(#|ℹ) (pass|fail) [0-9]+$/ { count[$2] += $3 }
    END { if (count["pass"] + count["fail"]) printf "\n%d passed, %d failed\n", count["pass"], count["fail"] }'
}
