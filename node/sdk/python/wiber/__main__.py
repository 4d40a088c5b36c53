"""`python -m wiber work MODULE` runs the workers of a module."""

import argparse
import importlib
import logging
import sys
from pathlib import Path

from .errors import WiberError
from .worker import DECORATED, Worker, run


def _workers_of(name: str) -> list[Worker]:
    """Imports `app`, `app.py` or `app:send`, and returns the worker that the name ends with, if any."""
    module, _, function = name.partition(":")
    if module.endswith(".py"):
        sys.path.insert(0, str(Path(module).parent))
        module = Path(module).stem
    try:
        imported = importlib.import_module(module)
    except ModuleNotFoundError as error:
        if not f"{module}.".startswith(f"{error.name}."):
            raise
        sys.exit(f"wiber: there is no module {module} in {Path.cwd()} or among the installed ones")
    worker = getattr(imported, function, None)
    if function and not isinstance(worker, Worker):
        sys.exit(f"wiber: {module} has no worker {function}")
    return [worker] if isinstance(worker, Worker) else []


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m wiber", description="WIBER_ADDR names the cluster's nodes.")
    work = parser.add_subparsers(dest="command", required=True).add_parser(
        "work", help="run the functions that are decorated with @queue.worker, until SIGTERM or Ctrl-C"
    )
    work.add_argument("modules", nargs="+", metavar="MODULE[:WORKER]", help="such as shop, or shop:send for one worker")
    names: list[str] = parser.parse_args().modules
    named = [worker for name in names for worker in _workers_of(name)]
    workers = named + ([] if all(":" in name for name in names) else DECORATED)
    if not workers:
        sys.exit(f"wiber: {' and '.join(names)} has no worker; decorate a function with @queue.worker")
    if not logging.root.handlers:
        logging.basicConfig(format="%(asctime)s %(levelname)s %(name)s: %(message)s")
        logging.getLogger("wiber").setLevel(logging.INFO)
    try:
        run(*dict.fromkeys(workers))
    except WiberError as error:
        sys.exit(f"wiber: {error}")


if __name__ == "__main__":
    main()
