import os

SECRET_KEY = "test"
INSTALLED_APPS = ["django_shop", "wiber.django"]
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "HOST": os.environ["PGHOST"],
        "NAME": "postgres",
        "USER": "postgres",
        "CONN_MAX_AGE": None,
        "CONN_HEALTH_CHECKS": True,
        "OPTIONS": {"connect_timeout": 60},
    }
}
_QUEUES = {"default": {"max_deliveries": 3, "backoff": [0]}}
TASKS = {
    "default": {"BACKEND": "wiber.django.Backend", "QUEUES": [], "OPTIONS": {"QUEUES": _QUEUES, "OUTBOX": True}},
    "direct": {"BACKEND": "wiber.django.Backend", "QUEUES": [], "OPTIONS": {"QUEUES": _QUEUES}},
}
