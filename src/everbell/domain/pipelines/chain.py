"""Chains: which jobs follow a run, the keys of their runs, and how long a chain can be."""

import hashlib

from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.policies import Then
from everbell.domain.run import RunKey
from everbell.domain.runs.keys import link_key, origin_of
from everbell.domain.runs.states import FAILED, RESULTS, State, States

LINKS_MAX = 50
"""Maximum length of a chain; a longer one ends here."""

_KINDS: dict[str, States] = {
    "success": ("succeeded",),
    "failure": FAILED,
    "always": (*RESULTS, "cancelled"),
}
_SHORT_BYTES = 4
_LONG_BYTES = 10
"""The sizes of the hash in a follower's key, where each byte takes two characters."""


def followers(definition: Definition, state: State) -> tuple[Then, ...]:
    """Return the jobs that follow a run which ended in ``state``; none follow a skipped run."""
    return tuple(link for link in definition.then if state in _KINDS[link.on])


def follower_key(parent: RunKey, then: Then, job_id: int) -> RunKey:
    """Return the key of the next run, which is the same if the end of ``parent`` is stored twice.

    It contains the slot of the first run in the chain.
    """
    text = f"{parent.id}/{then.job}/{then.on}"
    # 100,000 runs for one time share a slot, and so do their followers, down the whole chain.
    shares_slot = origin_of(parent).is_of_later or len(parent.trigger_id) > 2 * _LONG_BYTES
    digest_size = _LONG_BYTES if shares_slot else _SHORT_BYTES
    digest = hashlib.blake2b(text.encode(), digest_size=digest_size).hexdigest()
    return link_key(parent, job_id, digest)
