"""The row `chat`: checks its options, and measures a large chat on one node and then in PostgreSQL.

The two sides run one after the other, and each deletes its data, so the disk needs room for only one of them.
"""

import argparse
import itertools
import shutil
import subprocess
import tempfile
from collections.abc import Iterable
from pathlib import Path

import chat_postgres
import chat_wiber
import postgres
from disturbances import RETENTION
from node import Node
from traffic import MIN_CONVERSATIONS, Traffic

SIDES = ("wiber", "postgres")
# Estimates of the disk that either side needs, with room for snapshots, cleaning and sorting.
MESSAGE_BYTES = 380
CONVERSATION_BYTES = 1_500
BASE_BYTES = 500_000_000


class UsageError(Exception):
    """The options or the machine do not allow the run."""


def numbers(text: str) -> list[int]:
    return [int(number) for number in text.split(",")]


def add_options(parser: argparse.ArgumentParser) -> None:
    add = parser.add_argument_group("options of the row chat").add_argument
    add("--conversations", type=int, help="default: a million, or a tenth of that with --quick")
    add("--messages", type=numbers, metavar="N,N", help="the sizes; default: 5 and 50 for each conversation")
    add("--sides", default=",".join(SIDES), help="default: %(default)s")
    add("--postgres", type=Path, metavar="DIR", help="the folder of PostgreSQL's programs")
    add("--wiber-binary", type=Path, help="default: wiber in the folder of --node-binary")
    add("--clean-cuts", type=int, default=2, help="after the first size, cancel wiber clean after this many cuts (2)")
    add("--scrub-seconds", type=float, default=60, help="damage the newest index file that is scrubbed this soon (60)")
    add("--no-disk-check", action="store_true", help="start even if the disk seems too small")


def traffic_of(options: argparse.Namespace) -> Traffic:
    conversations = options.conversations or (100_000 if options.quick else 1_000_000)
    sizes = options.messages or [5 * conversations, 50 * conversations]
    if options.quick:
        sizes = sizes[:1]
    if conversations < MIN_CONVERSATIONS or sizes[0] < 2 * conversations:
        raise UsageError(f"chat needs at least {MIN_CONVERSATIONS} conversations, and two messages for each")
    if any(larger < 2 * smaller for smaller, larger in itertools.pairwise(sizes)):
        raise UsageError("each size of --messages must be at least twice the one before it")
    return Traffic(conversations, sizes)


def check_disk(folder: Path, traffic: Traffic) -> None:
    # Every size but the last is copied once.
    messages = max([traffic.sizes[-1], *(2 * size for size in traffic.sizes[:-1])])
    needed_bytes = messages * MESSAGE_BYTES + traffic.conversations * CONVERSATION_BYTES + BASE_BYTES
    free_bytes = shutil.disk_usage(folder).free
    if free_bytes < needed_bytes:
        raise UsageError(
            f"chat needs about {needed_bytes / 1e9:.1f} GB in {folder}, which has {free_bytes / 1e9:.1f} GB free. "
            "Choose another --dir or fewer --messages, or pass --no-disk-check"
        )


def find_postgres(options: argparse.Namespace) -> Path:
    programs = postgres.find_programs(options.postgres)
    if not programs:
        raise UsageError(
            "PostgreSQL's server is missing. Install it: sudo apt-get install postgresql\n"
            "Or name the folder of its programs with --postgres, or measure only Wiber with --sides wiber"
        )
    if not postgres.can_enter(Path(options.dir)):
        raise UsageError(f"PostgreSQL runs as nobody, who cannot enter {options.dir}. Try --dir /var/tmp")
    return programs


def report(side: str, program: Path, traffic: Traffic, figures: Iterable[tuple[int, str]]) -> None:
    version = subprocess.run([program, "--version"], check=True, stdout=subprocess.PIPE, text=True).stdout.strip()
    print(f"chat in {traffic.conversations:,} conversations, with {version}:", flush=True)
    for size, figure in figures:
        print(f"  {side}, {size:,}: {figure}", flush=True)


def measure_wiber(options: argparse.Namespace, traffic: Traffic, wiber: Path) -> None:
    settings = chat_wiber.Settings(wiber=wiber, scrub_s=options.scrub_seconds, clean_cuts=options.clean_cuts)
    with tempfile.TemporaryDirectory(dir=options.dir) as folder:
        node = Node(options.node_binary, Path(folder), options.port, configuration=RETENTION)
        try:
            report("Wiber", node.binary, traffic, chat_wiber.run(node, traffic, settings))
        except Exception as error:
            # The log is deleted with the folder.
            raise RuntimeError(f"the node's log ends with:\n{node.nodes.log(0).read_text()[-3_000:]}") from error
        finally:
            node.kill()


def measure_postgres(options: argparse.Namespace, traffic: Traffic, programs: Path) -> None:
    with tempfile.TemporaryDirectory(dir=options.dir) as folder:
        server = postgres.Postgres(programs, Path(folder), options.port)
        try:
            report("PostgreSQL", programs / "postgres", traffic, chat_postgres.run(server, traffic))
        finally:
            server.kill()


def run(options: argparse.Namespace) -> None:
    """Prints one line for each figure. Raises `UsageError` before it measures anything."""
    sides = options.sides.split(",")
    if unknown := set(sides) - set(SIDES):
        raise UsageError(f"there is no side {unknown.pop()}; the sides are {' and '.join(SIDES)}")
    if not Path(options.dir).is_dir():
        raise UsageError(f"there is no folder {options.dir}")
    wiber = (options.wiber_binary or Path(options.node_binary).with_name("wiber")).absolute()
    if "wiber" in sides and not wiber.is_file():
        raise UsageError(f"there is no program {wiber}; name it with --wiber-binary")
    programs = find_postgres(options) if "postgres" in sides else None
    traffic = traffic_of(options)
    if not options.no_disk_check:
        check_disk(Path(options.dir), traffic)
    if "wiber" in sides:
        measure_wiber(options, traffic, wiber)
    if programs:
        measure_postgres(options, traffic, programs)
