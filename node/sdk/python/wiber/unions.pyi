# The path of this module in 0.4.0. See `released.py`.
from .forms.unions import *
