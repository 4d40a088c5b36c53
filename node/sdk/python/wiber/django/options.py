"""Reads Wiber's entries in the `TASKS` setting. This also works in Django versions without the tasks framework,
where the entries can still turn on the outbox.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from importlib import import_module
from importlib.util import find_spec
from typing import Any

import django
from django.apps import apps
from django.conf import settings
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS, connections

from ..forms.errors import seconds
from ..forms.message import refuse_others
from ..jobs.outbox.drivers import checked
from ..messages.client import Client
from ..workers.queues import Queue

_OPTIONS = frozenset({"CLIENT", "QUEUES", "OUTBOX", "OUTBOX_KEEP"})
HAS_TASKS = django.VERSION >= (6,) or bool(
    find_spec("django_tasks") and [*map(int, re.findall(r"\d+", import_module("django_tasks").__version__))] >= [0, 12]
)


def entries() -> list[Entry]:
    if HAS_TASKS:
        from .api import task_backends

        return [backend for backend in task_backends.all() if isinstance(backend, Entry)]
    named = getattr(settings, "TASKS", {}).items()
    return [Entry(alias, params) for alias, params in named if params.get("BACKEND") == "wiber.django.Backend"]


class Entry:
    """The validated options of one Wiber backend in Django's `TASKS` setting."""

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        self.alias, self.options = alias, params.get("OPTIONS", {})
        self.queues: set[str] = set(params.get("QUEUES", ["default"]))
        for name in _OPTIONS - {"QUEUES"}:
            if name in params:
                raise ImproperlyConfigured(f'in TASKS[{alias!r}], {name} belongs into "OPTIONS": {{"{name}": …}}')
        outbox = self.options.get("OUTBOX")
        #: The alias of the database that has the outbox.
        self.outbox: str | None = DEFAULT_DB_ALIAS if outbox is True else outbox or None
        self.client: Client | None = self.options.get("CLIENT")
        self.queue_settings: Mapping[str, Mapping[str, Any]] = self.options.get("QUEUES", {})
        try:
            self.outbox_keep = seconds(self.options.get("OUTBOX_KEEP", 0))
            self._check_options()
        except (TypeError, ValueError) as error:
            raise ImproperlyConfigured(f"in the OPTIONS of TASKS[{alias!r}]: {error}") from None

    def _check_options(self) -> None:
        refuse_others(self.options, _OPTIONS, "the backend")
        if not isinstance(self.client, Client | None):
            raise TypeError('CLIENT is a client, such as wiber.Client("host:9101")')
        if not isinstance(self.queue_settings, Mapping):
            raise TypeError('QUEUES has the settings of each queue, such as {"default": {"max_deliveries": 3}}')
        if self.outbox and self.outbox not in connections:
            raise ValueError(f"OUTBOX is True or an alias in DATABASES, not {self.outbox!r}")
        for name in self.queue_settings:
            if self.queues and name not in self.queues:
                raise ValueError(f"the queue {name!r} has settings, but the backend's own QUEUES does not list it")
            self.queue(name)

    def check(self, **kwargs: Any) -> list[checks.CheckMessage]:
        found: list[checks.CheckMessage] = []
        if not apps.is_installed("wiber.django"):
            found.append(checks.Error('The task backend needs "wiber.django" in INSTALLED_APPS.', id="wiber.E001"))
        try:
            if self.outbox:
                checked(connections[self.outbox].vendor)
        except TypeError as error:
            found.append(checks.Error(str(error), id="wiber.E002"))
        sharing = (other for other in entries() if self.outbox and other.outbox == self.outbox)
        if any((other.client, other.outbox_keep) != (self.client, self.outbox_keep) for other in sharing):
            text = f"TASKS[{self.alias!r}] shares its outbox, and so its relay, with another backend."
            found.append(checks.Error(text, "Give both the same CLIENT object and OUTBOX_KEEP.", id="wiber.E003"))
        return found

    def queue(self, name: str) -> Queue:
        """Returns a queue with the client and the settings of this backend."""
        return Queue(name, client=self.client, **self.queue_settings.get(name, {}))
