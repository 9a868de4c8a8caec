"""Lets code that is written for one run serve thousands with a few queries.

Run that code for many runs at once, for example with ``together``, and give it the store that
``batching`` returns. Calls that wait at the same time then share one query.
"""

from everbell.core.batching.batches import Batches, together
from everbell.core.batching.store import batching

__all__ = ["Batches", "batching", "together"]
