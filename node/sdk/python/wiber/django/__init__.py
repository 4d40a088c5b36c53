"""Runs Wiber's tasks in Django 5.2 or later, and is a backend for `django.tasks` and its backport.

Add `"wiber.django"` to `INSTALLED_APPS`, name `"wiber.django.Backend"` in `TASKS`, and run `manage.py wiber_work`.
"""

from typing import TYPE_CHECKING

from .options import HAS_TASKS

__all__ = ["Backend", "message"]

if TYPE_CHECKING or HAS_TASKS:
    from .backend import Backend, message
else:

    def __getattr__(name):
        if name in __all__:
            raise ImportError(f"wiber.django.{name} needs Django 6.0 or later, or else django-tasks 0.12 or later")
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
