"""Plays the same calls against nats-server and a one-node Wiber cluster, and compares answers, deliveries and state.

Exits with 1 if the servers differ in a way that rules.py does not list, or if docs/reference/nats.md lacks a rule.
"""

import argparse
import asyncio
import signal
import sys

from generate import ALL_THEMES, fixed, generated
from play import Ports, Result
from replay import by_kind, lasts, play_all, shrink
from rules import undocumented
from servers import nats_server, running, wiber_node


def seed_range(text: str) -> range:
    first, _, end = text.partition("..")
    return range(int(first), int(end) if end else int(first) + 1)


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="sequences", description=__doc__)
    parser.add_argument("--nats-server", required=True, metavar="PATH")
    other = parser.add_mutually_exclusive_group(required=True)
    other.add_argument("--wiber-node", metavar="PATH")
    other.add_argument("--against-itself", action="store_true", help="compare with a second nats-server")
    parser.add_argument(
        "--seeds",
        type=seed_range,
        default="0..100",
        help="FIRST..END, without END, after the fixed scenes; or one seed, to print its shrunk transcript",
    )
    parser.add_argument(
        "--themes",
        nargs="+",
        choices=[theme.__name__ for theme in ALL_THEMES],
        metavar="THEME",
        help="play only the seeds of these themes: %(choices)s",
    )
    parser.add_argument("--jobs", type=int, default=16, help="sequences that play at the same time")
    parser.add_argument("--quick", action="store_true", help="neither replay nor shrink; load can cause differences")
    return parser.parse_args()


def report(results: list[Result]) -> None:
    for kind, examples in by_kind(results).items():
        script, difference = examples[0].script, examples[0].difference
        print(f"{len(examples)} x {kind}\n    {script.title}, call {len(script.calls)}: {difference.call}")
        print(f"    nats-server: {difference.theirs}\n    Wiber:       {difference.ours}")


async def run_one(options: argparse.Namespace, ports: Ports) -> bool:
    """Runs the calls generated from one seed, and returns whether the servers agree. For each call whose answers
    differ, prints a minimized transcript. With `--quick`, or if nothing differs, prints the whole transcript
    instead.
    """
    [result] = await play_all(generated(options.seeds, None), ports, jobs=1, slowness=2)
    if options.quick or not result.differences:
        print(result.script.title, *result.transcript, sep="\n")
    else:
        examples = {len(group[0].script.calls): group[0] for group in by_kind([result]).values()}
        for calls, example in sorted(examples.items()):
            shrunk = await shrink(example, ports, options.jobs)
            print(f"{result.script.title}, call {calls}", *shrunk.transcript, "", sep="\n", flush=True)
    return not result.differences


async def run_many(options: argparse.Namespace, ports: Ports) -> bool:
    """Prints the differences by kind. Returns whether the servers agree."""
    # Play the fixed scripts one at a time. They list all streams, so they would see each other's streams.
    scenes = await play_all([] if options.themes else fixed(), ports, jobs=1)
    seeds = await play_all(generated(options.seeds, options.themes), ports, options.jobs)
    calls = sum(result.calls for result in scenes + seeds)
    print(f"{calls} calls in {len(scenes)} scenes and {len(seeds)} sequences", flush=True)
    differing = [result for result in scenes + seeds if result.differences]
    if not options.quick:
        suspects = [result.script for result in differing]
        seeds = await play_all([result.script for result in seeds if result.differences], ports, options.jobs, 3)
        differing = [result for result in scenes + seeds if result.differences]
        differing.sort(key=lambda result: result.calls)
        # Replay the differing scripts alone, but only until one still differs. Replaying hundreds one by one would take
        # hours.
        while differing and not await lasts(differing[0].script, ports):
            del differing[0]
        if cleared := [script.title for script in suspects if all(script is not left.script for left in differing)]:
            print("equal only in a replay:", ", ".join(cleared))
        if differing:
            print(f"{differing[0].script.title} also differs alone and with longer times")
    report(differing)
    print(f"{len(differing)} differ")
    return not differing and calls > 0


def main() -> int:
    options = parse_options()
    # Turn these signals into an exception, so that the cleanup stops the servers.
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda received, _: sys.exit(128 + received))
    other = (nats_server, options.nats_server) if options.against_itself else (wiber_node, options.wiber_node)
    run = run_one if len(options.seeds) == 1 else run_many
    with running(nats_server, options.nats_server) as theirs, running(*other) as ours:
        agree = asyncio.run(run(options, (theirs, ours)))
    missing = [] if options.against_itself else undocumented()
    for name in missing:
        print(f"docs/reference/nats.md has no table row for the rule `{name}`")
    return 0 if agree and not missing else 1


if __name__ == "__main__":
    sys.exit(main())
