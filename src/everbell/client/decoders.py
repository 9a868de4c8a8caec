"""Creates the decoders of responses, one at a time.

While msgspec examines a type for the first time, other threads see its unfinished description.
Decoding with that crashes the process. So every type must pass through ``decoder_of`` first.
"""

from __future__ import annotations

import functools
import threading
from collections.abc import Callable
from typing import Any

import msgspec

_CREATING = threading.Lock()


@functools.cache
def decoder_of(
    kind: Any, dec_hook: Callable[[type, Any], Any] | None = None
) -> msgspec.json.Decoder[Any]:
    """Return the decoder of a type."""
    with _CREATING:
        return msgspec.json.Decoder(kind, dec_hook=dec_hook)
