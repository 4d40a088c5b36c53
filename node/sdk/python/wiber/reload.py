"""`--reload`: runs the same command in a child process, and restarts it when a Python file under the working
directory changes.
"""

import contextlib
import os
import signal
import subprocess
import sys
import time

from .workers.processes import cause_of

#: In the child, it has the id of the watching process.
VARIABLE = "WIBER_RELOADER"
_POLL_SECONDS = 0.3
_SKIPPED = ("__pycache__", "node_modules", "site-packages")


def _sources() -> set[tuple[str, int]]:
    found = set()
    for folder, below, files in os.walk("."):
        below[:] = [name for name in below if not name.startswith(".") and name not in _SKIPPED]
        for path in [os.path.join(folder, name) for name in files if name.endswith(".py")]:
            # Skip a file that cannot be read, because an editor may be replacing it.
            with contextlib.suppress(OSError):
                found.add((path, os.stat(path).st_mtime_ns))
    return found


def watch() -> None:
    signals: list[int] = []
    for number in signal.SIGTERM, signal.SIGINT:
        signal.signal(number, lambda number, _: signals.append(number))
    # Write no bytecode, because cached bytecode would hide an edit that keeps the file's size and happens within the
    # same second.
    variables = {**os.environ, VARIABLE: str(os.getpid()), "PYTHONDONTWRITEBYTECODE": "1"}
    while not signals:
        sources = _sources()
        # Start the child in its own session, so that it does not get Ctrl-C twice.
        with subprocess.Popen([sys.executable, *sys.orig_argv[1:]], env=variables, start_new_session=True) as child:
            while not signals:
                time.sleep(_POLL_SECONDS)
                if changed := sources ^ _sources():
                    print(f"wiber: {min(changed)[0]} has changed; starting again", file=sys.stderr)
                    break
                if child.returncode is None and (status := child.poll()) is not None:
                    print(f"wiber: the worker {cause_of(status)}; it starts again when a file changes", file=sys.stderr)
            child.terminate()
            while child.poll() is None and len(signals) < 2:
                time.sleep(0.02)
            child.kill()
