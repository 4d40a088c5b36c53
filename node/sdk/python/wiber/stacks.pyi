# The path of this module in 0.4.0. See `released.py`.
from .jobs.job import Stack as Stack
from .workers.stacks import *
