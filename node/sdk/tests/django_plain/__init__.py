"""An application of `test_django.py` that has only Wiber's own tasks."""
