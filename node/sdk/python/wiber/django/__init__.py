"""A backend for `django.tasks`, from Django 6.0 on.

Add `"wiber.django"` to `INSTALLED_APPS`, name `"wiber.django.Backend"` in `TASKS`, and run `manage.py wiber_work`.
"""

import django

if django.VERSION < (6,):
    raise ImportError(f"wiber.django needs Django 6.0 or later, not {django.get_version()}")

from .backend import Backend, message

__all__ = ["Backend", "message"]
