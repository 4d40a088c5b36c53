import sys

from django_shop.settings import DATABASES, SECRET_KEY, TASKS

__all__ = ["DATABASES", "SECRET_KEY", "TASKS"]
INSTALLED_APPS = ["django_plain", "wiber.django"]
# As with `pytest --no-migrations`.
MIGRATION_MODULES = {"wiber": None}
# Make `import django_tasks` fail, as if that backport package were not installed.
sys.modules["django_tasks"] = None  # type: ignore[assignment]
