"""A Django application for `test_django.py`. It uses only Wiber's own tasks, not Django's task framework."""
