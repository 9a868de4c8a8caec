"""The states of a run, and the only definitions of their groups.

Rules and SQL test a state against one of these groups, so a new state is decided here, once for
each group. The functions and indexes of the databases can't import them;
``tests/architecture/test_typed_facts.py`` compares those.
"""

from typing import Literal, get_args

AttemptState = Literal[
    "succeeded",
    "failed",
    "timed_out",
    "cancelled",
    "skipped",  # a user or a policy chose not to run it, or it found nothing to do
]
"""How an attempt can end."""

State = Literal[
    "queued",
    "claimed",
    "running",
    AttemptState,
    "missed",  # dropped without a user's choice: after an outage or a hold, or by a full queue
    "lost",  # its node died, and it isn't safe to run again
]

States = tuple[State, ...]

ALL_STATES: States = get_args(State)
ATTEMPT_STATES: States = get_args(AttemptState)

# --- unfinished runs ---

TRANSITIONS: dict[State, frozenset[State]] = {
    "claimed": frozenset({*ATTEMPT_STATES, "running", "queued", "lost"}),
    "running": frozenset({*ATTEMPT_STATES, "claimed", "queued", "lost"}),
    "queued": frozenset({*ATTEMPT_STATES, "claimed"}),
}
"""The states that can follow each unfinished state. The less obvious transitions are:

- ``claimed`` to a result: to save a write, a short run is usually never marked as running.
- Back to ``queued``: the node gave the run up, or died.
- ``queued`` to any result: a run that its node gave up may turn out to have executed anyway."""

UNFINISHED: States = tuple(TRANSITIONS)
ACTIVE: States = ("claimed", "running")
"""A node owns the run. SQLite uses its index of these runs only for a list in this order."""
WAITING: States = ("queued", "claimed")
"""The row doesn't show a start of the current attempt."""

# --- runs that have ended ---

FINAL: frozenset[State] = frozenset(ALL_STATES).difference(UNFINISHED)

ATTEMPT_FAILED: States = ("failed", "timed_out")
"""The attempt went wrong, and its node saw that. A policy may retry it."""
FAILED: States = (*ATTEMPT_FAILED, "lost")
"""The run counts as a failure, for alerts, chains and parking."""
UNDONE: States = (*FAILED, "missed")
"""The work isn't done, and no user or policy chose that."""

COMPLETED: States = ("succeeded", *ATTEMPT_FAILED)
"""The attempt came to its own result."""
RESULTS: States = ("succeeded", *FAILED)
"""The run was tried, so that a person may want to read how it ended."""

NOT_RUN: States = ("missed", "skipped")
"""A slot can end so without ever being queued."""
CALLED_OFF: States = ("cancelled", "skipped")
"""A user or a policy chose to end the run without a result."""
NO_RESULT: States = (*CALLED_OFF, "missed")

# --- both ---

BEGUN: States = ("running", *RESULTS, "cancelled")
"""The states that a run can have after its start was stored, unless it found nothing to do."""
MAY_HAVE_BEGUN: States = ("claimed", *BEGUN)
STARTED_UNMARKED: States = (*ACTIVE, "succeeded", "lost")
"""These count as started without a time: a short run is never marked, and a mark has no program."""
CUT_SHORT: States = ("running", "timed_out", "cancelled", "lost")
"""The run's program hasn't exited by itself."""
UNTOUCHED: States = ("queued", "cancelled")
"""No node has the run, and it has no result."""
