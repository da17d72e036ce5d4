"""The clock of a worker, which all processes of a machine share."""

import functools
import time

monotonic = functools.partial(time.monotonic)
"""The wrapper hides it from freezegun, which would give the threads of `drain` different times."""
