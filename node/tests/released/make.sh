#!/usr/bin/env bash
# Makes a data folder of one release, for the test `released`: make.sh WIBER-NODE SAMPLE ARCHIVE
#
#   WIBER-NODE  the node's executable, built from the release
#   SAMPLE      messages, cut or groups: see README.md
#   ARCHIVE     the file to write, .tar.gz
#
# Needs bash, curl and tar. The nodes are killed at the end, as in a crash.
set -euo pipefail

node=$(cd "$(dirname "$1")" && pwd)/$(basename "$1")
sample=$2
archive=$3
home=$(mktemp -d)
pids=()
trap 'kill -9 ${pids[@]+"${pids[@]}"} 2>/dev/null || true; rm -rf "$home"' EXIT

# start PORT COUNT: writes cluster.yaml, starts the nodes, sets `leader` to the client port of the leader.
start() {
  local at port=$1 count=$2
  { echo "nodes:"
    for ((at = 0; at < count; at++)); do
      printf '  - id: n%s\n    host: 127.0.0.1\n    port: %s\n' $((at + 1)) $((port + at))
    done
    echo "retention: { max_bytes: 64MiB }"
  } >"$home/cluster.yaml"
  for ((at = 1; at <= count; at++)); do
    "$node" --id "n$at" --config "$home/cluster.yaml" --data-root "$home" >/dev/null &
    pids+=($!)
  done
  leader=
  until [ "$leader" ]; do
    sleep 0.1
    for ((at = port; at < port + count; at++)); do
      if curl -s "http://127.0.0.1:$((at + 100))/status" | grep -q '"role":"leader"'; then leader=$at; fi
    done
  done
  exec 3<>"/dev/tcp/127.0.0.1/$leader" # commands
}

# ask COMMAND ANSWER: sends a command on connection 3. The answer must match the pattern.
ask() {
  local line
  printf '%s\n' "$1" >&3
  read -r line <&3
  # shellcheck disable=SC2053
  [[ $line == $2 ]] || { echo "to $1: $line" >&2; exit 1; }
}

# await CONNECTION PATTERN: reads the connection up to a line that matches.
await() {
  local line
  # shellcheck disable=SC2053
  while read -r line <&"$1"; do [[ $line == $2 ]] && return; done
  echo "the connection ended before: $2" >&2
  exit 1
}

# join TOPIC GROUP OPTIONS: opens connection 4 as a member of the group.
join() {
  exec 4<>"/dev/tcp/127.0.0.1/$leader"
  printf 'SUBSCRIBE %s --group %s %s\n' "$1" "$2" "$3" >&4
  await 4 "OK subscribed $1 group $2"
}

# leave TOPIC: ends the membership of connection 4. Records that it held go back to the group.
leave() {
  printf 'UNSUB %s\n' "$1" >&4
  await 4 "OK unsubscribed $1"
  exec 4>&-
}

# until_listed GROUP PATTERN: waits until GROUPS describes the group like this.
until_listed() {
  local line found=
  until [ "$found" ]; do
    printf 'GROUPS\n' >&3
    while read -r line <&3; do
      # shellcheck disable=SC2053
      case $line in "OK groups_end "*) break ;; *"\"group\":\"$1\""*) [[ $line == $2 ]] && found=1 ;; esac
    done
  done
}

make_messages() {
  local i
  start 21510 3
  for i in $(seq 200); do ask "PUB dm:alice:bob --id dm-$i alice: message $i ünï ☃" "OK published dm-$i $i *"; done
  printf 'PUBLISH files 2048 --id bin-1 --header type=application/octet-stream --header note=two%%20words\n' >&3
  for i in $(seq 0 2047); do printf "\\x$(printf %02x $((i % 256)))"; done >&3
  ask "" "OK published bin-1 1 *"
  for i in $(seq 20); do ask "PUB jobs job $i" "OK published * $i *"; done
  join jobs workers "--start --max-in-flight 5"
  await 4 '*"offset":5,*'
  ask "ACK jobs workers 1 --through 5" "OK acked jobs workers 5"
  await 4 '*"offset":10,*'
}

make_cut() {
  local i first text
  start 26830 1
  text=$(printf '%16000s' "" | tr ' ' x)
  ask "PUB early --id e-1 first of all" "OK published e-1 1 *"
  for first in $(seq 1 50 9951); do
    for i in $(seq "$first" $((first + 49))); do printf 'PUB bulk --id b-%s %s\n' "$i" "$text"; done >&3
    for i in $(seq "$first" $((first + 49))); do await 3 "OK published b-$i $i *"; done
  done
  ask "PUB late --id l-1 last of all" "OK published l-1 1 *"
  until curl -s "http://127.0.0.1:$((leader + 100))/status" | grep -q '"first_log_index":[1-9]'; do sleep 0.1; done
}

make_groups() {
  local i
  start 7700 3
  for i in $(seq 20); do ask "PUB jobs --id job-$i job $i" "OK published job-$i $i *"; done

  join jobs nacked "--start --max-in-flight 1 --max-deliveries 2 --ack-timeout 60000"
  await 4 '*"offset":1,*"delivery":1,*'
  printf 'NACK jobs nacked 1\n' >&4
  await 4 '*"offset":1,*"delivery":2,*'
  printf 'NACK jobs nacked 1\n' >&4 # now a dead letter
  await 4 '*"offset":2,*'
  ask "ACK jobs nacked 2" "OK acked jobs nacked 2"
  await 4 '*"offset":3,*'
  leave jobs

  join jobs timed-out "--start --limit 1 --max-deliveries 1 --ack-timeout 100"
  until_listed timed-out '*"dead_letters":1,*'
  leave jobs

  join jobs moved "--start"
  await 4 '*"offset":20,*'
  ask "ACK jobs moved 1 --through 20" "OK acked jobs moved 20"
  leave jobs
  ask "GROUP jobs moved --seek 15" "OK group_moved jobs moved 15"

  join jobs deleted "--start"
  await 4 '*"offset":3,*'
  ask "ACK jobs deleted 1 --through 3" "OK acked jobs deleted 3"
  leave jobs
  ask "GROUP jobs deleted --delete" "OK group_deleted jobs deleted"

  # Create topics up to the limit of 10,000. Three exist already: `jobs` and the dead-letter topics.
  for i in $(seq 9997); do echo "PUB t-$i --id $i $i"; done >&3 &
  for i in $(seq 9997); do read -r <&3; done
  ask "PUB one-too-many x" "ERR too_many_topics 10000"

  # The member of this group holds records 6, 8, 9 and 10 when the nodes are killed.
  join jobs working "--start --max-in-flight 4 --ack-timeout 60000"
  await 4 '*"offset":4,*'
  ask "ACK jobs working 1 --through 4" "OK acked jobs working 4"
  await 4 '*"offset":8,*'
  ask "ACK jobs working 5" "OK acked jobs working 5"
  ask "ACK jobs working 7" "OK acked jobs working 7"
  await 4 '*"offset":10,*'
  printf 'NACK jobs working 8\n' >&4
  await 4 '*"offset":8,*"delivery":2,*'
}

"make_$sample"
kill -9 "${pids[@]}"
wait "${pids[@]}" 2>/dev/null || true
pids=()
rm -rf "$home"/n?/logs
tar -C "$home" -cf - cluster.yaml $(cd "$home" && ls -d n?) | gzip -9 >"$archive"
