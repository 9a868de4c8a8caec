"""Builds nodes, databases and the API. Only this package chooses adapters.

Start with ``running.py``, which takes the node of ``everbell start`` from its start to its
shutdown. It opens the database with ``storage.py``, and builds the node with ``assembly.py``.
``embedded.py`` does the same inside a user's application, and ``standalone.py`` gives commands the
API without a node.
"""

import gc
import sys

SWITCH_S = 0.001
"""How long a thread keeps the interpreter, in seconds, for the store's thread beside the loop.

Measured with 10,000 async jobs due at once: 16,700 starts/s instead of 6,800 with Python's 5 ms.
"""
COLLECT_AFTER_OBJECTS = 50_000
"""Runs and callbacks need no garbage collector. With Python's default of 700 objects, it took a
fifth of the time of 1,000 simultaneous callbacks."""
PYTHONS_THRESHOLD = 2000
"""Python's own default."""


def tune_process() -> None:
    """Set up the threads and the garbage collector of a process that only runs a node."""
    sys.setswitchinterval(SWITCH_S)
    if gc.get_threshold()[0] == PYTHONS_THRESHOLD:  # a program's own choice stays
        gc.set_threshold(COLLECT_AFTER_OBJECTS, 10, 10)
    gc.freeze()  # what exists by now is mostly modules, which no collection has to search again
