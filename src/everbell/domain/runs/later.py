"""Manual runs that were requested for a time. Pure.

Such a run has that time as its slot, and a mark in its key. Until then it is a *future run*: it
isn't waiting, and isn't the latest run of its job, even if it was cancelled.
"""

from __future__ import annotations

from everbell.domain.job import US, Rights
from everbell.domain.run import LATER, RunKey, is_later

AHEAD_MAX_US = 3653 * 86_400 * US
"""Ten years."""
FORMAT = 2
"""The first format whose nodes let such a run wait while its job is disabled, and check rights."""


def later_key(at_us: int, job_id: int, rights: Rights, unique: str) -> RunKey:
    """Return the key of a run at a time, which starts only if its job takes at most ``rights``."""
    return RunKey(at_us, job_id, f"{LATER}{rights:d}{unique}")


def allowed_rights(key: RunKey) -> Rights:
    """Return the most rights that the job of a run may take when the run starts."""
    return Rights(int(key.trigger_id[len(LATER)])) if is_later(key) else Rights.ANY_USER


def is_future(key: RunKey, now_us: int) -> bool:
    """Return whether a run was requested for a time that hasn't come yet."""
    return key.slot_us > now_us and is_later(key)
