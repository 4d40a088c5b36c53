"""This module is empty, but must exist: Django sends `post_migrate` only to applications that have a `models`
module.
"""
