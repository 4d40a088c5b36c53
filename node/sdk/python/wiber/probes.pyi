# The path of this module in 0.4.0. See `released.py`.
from .workers.probes import *
