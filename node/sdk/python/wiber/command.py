"""The options and the implementation of `python -m wiber work`. The commands of frameworks reuse both."""

from __future__ import annotations

import argparse
import functools
import importlib
import logging
import os
import re
import signal
import sys
import threading
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from . import reload
from .connections.cluster import log
from .forms.errors import WiberError
from .workers.child import end_with_parent
from .workers.processes import Load, Pool
from .workers.queues import Queue
from .workers.runner import NO_WORKER, declared_workers, serve
from .workers.tasks import Task
from .workers.worker import Worker, WorkerOptions

_RELOAD_GRACE_SECONDS = 1
#: With a grace time, the program's threads and `atexit` functions have so long at its exit.
_EXIT_SECONDS = 4


def _amount(units: Mapping[str, float], example: str) -> Callable[[str], float]:
    def parse(text: str) -> float:
        found = re.fullmatch(r"(\d+(?:\.\d+)?) ?([A-Za-z]+)", text)
        if not found or found[2] not in units:
            raise argparse.ArgumentTypeError(f"write a number and one of {', '.join(units)}, such as {example}")
        return float(found[1]) * units[found[2]]

    return parse


def _count(text: str) -> int:
    if not text.isdecimal() or int(text) < 1:
        raise argparse.ArgumentTypeError("write a whole number from 1 up")
    return int(text)


def add_options(parser: argparse.ArgumentParser) -> None:
    time = _amount({"ms": 0.001, "s": 1, "m": 60, "h": 3600, "d": 86_400}, "30s")
    size = _amount({"MB": 1e6, "GB": 1e9, "MiB": 2**20, "GiB": 2**30}, "500MB")

    def add(name: str, value: str, parse: Callable[[str], object], text: str, default: str) -> None:
        parser.add_argument(name, metavar=value, type=parse, help=f"{text} (default: {default})")

    add("--queues", "A,B", str, "work only for these queues", "all")
    add("--concurrency", "N", _count, "run so many jobs of each queue at once", "as in the code, or 1")
    add(
        "--max-run", "TIME", time, "fail an attempt after so long, unless its task has a limit", "as in the code, or 1h"
    )
    add("--grace", "TIME", time, "so long after SIGTERM, give running jobs back", "as in the code, or wait for them")
    add("--processes", "N", _count, "run jobs in so many child processes, one job in each", "threads")
    add("--max-jobs-per-process", "N", _count, "replace a child after so many jobs", "never")
    add("--max-memory-per-process", "SIZE", size, "replace a child that is larger after a job", "never")
    add("--probe", "[HOST:]PORT", str, "answer GET /alive and GET /ready there", "nowhere")
    add("--worker-name", "NAME", str, "the worker in the record of an attempt", "<host>:<pid>")
    add("--worker-version", "VERSION", str, "your program's version in the record of an attempt", "none")
    parser.add_argument("--reload", action="store_true", help="start again when a .py file below this folder changes")


def _loaded(load: Load, queues: str | None) -> list[Worker]:
    """Loads the workers. Runs in the parent and in each child process."""
    workers = list(dict.fromkeys(load()))
    if not log.hasHandlers():
        logging.basicConfig(format="%(asctime)s %(levelname)s %(name)s: %(message)s")
        log.setLevel(log.level or logging.INFO)
    if not workers:
        sys.exit(f"wiber: {NO_WORKER}")
    known = {worker.queue.name for worker in workers}
    wanted = known if queues is None else {name.strip() for name in queues.split(",")}
    if unknown := wanted - known:
        sys.exit(f"wiber: the program has no worker of the queue {min(unknown)!r}, only of {', '.join(sorted(known))}")
    return [worker for worker in workers if worker.queue.name in wanted]


def _configure(worker: Worker, options: Mapping[str, Any]) -> None:
    given = {name: options.get(name) for name in ("concurrency", "max_run", "grace")}
    given |= {"name": options.get("worker_name"), "version": options.get("worker_version")}
    merged: Any = {name: getattr(worker, name) for name in WorkerOptions.__optional_keys__}
    if worker.concurrency == 1 and "concurrency" not in worker._options:
        del merged["concurrency"]
    merged |= {name: value for name, value in given.items() if value is not None}
    if options.get("reload") and given["grace"] is None:
        merged["grace"] = _RELOAD_GRACE_SECONDS
    if size := options.get("processes"):
        if (wanted := merged.get("concurrency", size)) > size:
            log.warning(
                "a process runs one job, so the concurrency of %s is %d, not %d", worker.queue.name, size, wanted
            )
        merged["concurrency"] = min(wanted, size)
    worker._configure(merged)
    worker._check()
    if worker._tasks:
        log.info(
            "the worker of %s runs %s, %d at once", worker.queue.name, ", ".join(worker._tasks), worker.concurrency
        )


def _bound_exit(status: int) -> None:
    """Forces the process to exit `_EXIT_SECONDS` after shutdown begins. Otherwise Python would wait indefinitely
    for the program's own threads and exit functions.
    """
    is_exiting = threading.Event()

    def end_soon() -> None:
        is_exiting.wait()
        threading.Event().wait(_EXIT_SECONDS)
        try:
            log.warning("the process ends now, although one of its threads or exit functions still runs")
            sys.stdout.flush()
        finally:
            os._exit(status)

    # Use the private hook of `threading`, because the functions of `atexit` run only after Python has waited for the
    # threads.
    threading._register_atexit(is_exiting.set)  # type: ignore[attr-defined]
    threading.Thread(target=end_soon, daemon=True).start()


def work(options: Mapping[str, Any], load: Load) -> None:
    """Runs workers until SIGTERM or Ctrl-C. `options` holds the values of the options from `add_options`. The
    process should exit when this function returns.

    `load` sets up the program and returns its workers. Each child process also calls `load`, so it must be a
    function in an importable module, or a `functools.partial` of such a function.
    """
    size, max_jobs, max_bytes = map(options.get, ("processes", "max_jobs_per_process", "max_memory_per_process"))
    if not size and (max_jobs or max_bytes):
        sys.exit("wiber: --max-jobs-per-process and --max-memory-per-process need --processes")
    if 0 in (options.get("max_run"), max_bytes):
        sys.exit("wiber: --max-run and --max-memory-per-process must be more than 0")
    if size and (size > 1024 or os.name != "posix"):
        sys.exit("wiber: --processes takes up to 1024, and does not work on Windows")
    if options.get("reload"):
        if reload.VARIABLE not in os.environ:
            return reload.watch()
        end_with_parent(int(os.environ.pop(reload.VARIABLE)), signal.SIGTERM)
    load = functools.partial(_loaded, load, options.get("queues"))
    workers = load()
    try:
        for worker in workers:
            _configure(worker, options)
    except (TypeError, ValueError) as error:
        sys.exit(f"wiber: {error}")
    try:
        serve(workers, None, options.get("probe"), Pool(workers, load, size, max_jobs, max_bytes) if size else None)
    except WiberError as error:
        _bound_exit(1)
        sys.exit(f"wiber: {error}")
    if any(worker.grace is not None for worker in workers):
        _bound_exit(0)


def _imported(module: str) -> object:
    if module.endswith(".py"):
        sys.path.insert(0, str(Path(module).parent))
        module = Path(module).stem
    try:
        return importlib.import_module(module)
    except ModuleNotFoundError as error:
        if not f"{module}.".startswith(f"{error.name}."):
            raise
        sys.exit(f"wiber: there is no module {module} in {Path.cwd()} or among the installed ones")


def load_modules(names: Sequence[str]) -> list[Worker]:
    """Imports modules and returns their workers. `app` or `app.py` selects all workers of the module. `app:mails`
    selects one worker, or the tasks of one queue.
    """
    workers, places = list[Worker](), set[object]()
    for name in names:
        module, _, attribute = name.partition(":")
        imported = _imported(module)
        if not attribute:
            workers += [of for of in vars(imported).values() if issubclass(type(of), Worker) and of._tasks is not None]
        elif isinstance(named := getattr(imported, attribute, None), Worker):
            workers.append(named)
        elif isinstance(named, Queue):
            places.add(named._queue_identity)
        elif isinstance(named, Task):
            sys.exit(f"wiber: a worker runs all tasks of a queue; write {module} --queues {named.queue.name}")
        else:
            sys.exit(f"wiber: {module} has no worker {attribute}")
    takes_all = any(":" not in name for name in names)
    try:
        declared = declared_workers() if takes_all or places else []
    except ValueError as error:
        sys.exit(f"wiber: {error}")
    served = {worker.queue._queue_identity for worker in workers if worker._tasks is not None}
    return workers + [
        of
        for of in declared
        if (takes_all or of.queue._queue_identity in places) and of.queue._queue_identity not in served
    ]
