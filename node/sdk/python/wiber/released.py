"""Keeps the module paths of version 0.4.0, which had no layers. Programs, pickles and stored errors contain them.

Each old path, such as `wiber.errors`, names the same module object as its new path. So a patch of either reaches the
library. Type checkers find the old paths through the `.pyi` files of those names. Do not add new modules here.
"""

import sys
from types import FunctionType

from .connections import access, cluster, connection, declarations, green, login, threads, waits
from .forms import calls, classes, codec, errors, finality, message, notices, records, sentry, tracing, unions, values
from .forms.notices import LIBRARY
from .jobs import (
    batch,
    children,
    handle,
    job,
    middleware,
    passage,
    schedules,
    steering,
    step_requests,
    step_values,
    steps,
)
from .jobs.outbox import drivers, reports, writing
from .messages import client, compat, people, store, subscription
from .workers import (
    attempt,
    child,
    contact,
    exclusion,
    failure,
    journal,
    lease,
    probes,
    processes,
    queues,
    refusals,
    runner,
    shift,
    stacks,
    tasks,
    turns,
    worker,
)

__all__ = [
    "access",
    "attempt",
    "batch",
    "calls",
    "child",
    "children",
    "classes",
    "client",
    "cluster",
    "codec",
    "compat",
    "connection",
    "contact",
    "declarations",
    "errors",
    "exclusion",
    "failure",
    "finality",
    "green",
    "handle",
    "job",
    "journal",
    "lease",
    "login",
    "message",
    "middleware",
    "notices",
    "passage",
    "people",
    "probes",
    "processes",
    "queues",
    "records",
    "refusals",
    "runner",
    "schedules",
    "sentry",
    "shift",
    "stacks",
    "steering",
    "step_requests",
    "step_values",
    "steps",
    "store",
    "subscription",
    "tasks",
    "threads",
    "tracing",
    "turns",
    "unions",
    "values",
    "waits",
    "worker",
]
#: For each module's present name, its name in 0.4.0.
OLD_NAMES = {globals()[name].__name__: f"{LIBRARY}.{name}" for name in __all__} | {
    module.__name__: module.__name__.replace(".jobs.outbox.", ".outbox.") for module in (drivers, reports, writing)
}


def keep_old_paths() -> None:
    """Makes the old paths importable, and lets classes and functions keep their old `__module__`.

    So tracebacks and stored errors name the same classes as before, and 0.4.0 can read the pickles of this version.
    """
    for name, old_name in OLD_NAMES.items():
        package, _, attribute = old_name.rpartition(".")
        sys.modules[old_name] = sys.modules[name]
        setattr(sys.modules[package], attribute, sys.modules[name])
        for member in vars(sys.modules[name]).values():
            if issubclass(type(member), type | FunctionType) and member.__module__ == name:
                first_line = vars(member).get("__firstlineno__")
                member.__module__ = old_name
                if first_line:
                    # Python 3.13 deletes this attribute when `__module__` changes, but `inspect.getsource` needs it.
                    setattr(member, "__firstlineno__", first_line)  # noqa: B010
