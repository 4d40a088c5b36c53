import sys

from django_shop.settings import DATABASES, SECRET_KEY, TASKS

__all__ = ["DATABASES", "SECRET_KEY", "TASKS"]
INSTALLED_APPS = ["django_plain", "wiber.django"]
# As with `pytest --no-migrations`.
MIGRATION_MODULES = {"wiber": None}
# As if the backport were not installed.
sys.modules["django_tasks"] = None  # type: ignore[assignment]
