"""Says what to write instead of an unknown field of a job.

People write the options of ``everbell job create`` into a file, as in ``retry_delay: 60``. The name
with the closest spelling is ``retry_max``, and following that hint would give the job 60 retries.
So a table leads such names to their place, and spelling only decides for the others.
"""

from collections.abc import Sequence

from everbell import compat
from everbell.domain.errors import FieldProblem
from everbell.domain.spelling import similar_names
from everbell.shapes.reading import unknown_field

_TYPO_SIMILARITY = 0.85
"""How similar a name must be to another scheduler's field, to count as its misspelling.

`retry_wait` and `retry_max` have 0.74, and mean different things.
"""
_NESTED = {
    "dst_gap": ("dst", "gap"),
    "dst_overlap": ("dst", "overlap"),
    "misfire_window": ("misfire", "window"),
    "park_after": ("on_failure", "park_after"),
    "min_duration": ("expect", "min_duration"),
}
"""For each option, the field of the job and the key in that field."""
_RETRY_KEYS = {
    **{f"retry_{key}": key for key in ("delay", "multiplier", "cap", "jitter", "on")},
    "retry_wait": "delay",
    "retry_interval": "delay",
    "retry_backoff": "multiplier",
}
_OF_ACTION = {
    **dict.fromkeys(("cwd", "env", "user", "umask", "keep_background"), "a command or script"),
    **dict.fromkeys(("method", "headers", "body", "template", "batch", "tls"), "an HTTP job"),
    "oauth": "an HTTP job",
    "args": "a script or function; a command has them in `argv`",
    "grace": "an external job",
}
_HINTS = {
    **{
        name: f'it belongs in `{field}`: {{"{key}": ...}}' for name, (field, key) in _NESTED.items()
    },
    # Within a `retry`, `max` is 0 unless it is given. So the example must have it.
    **{
        name: f'it belongs in `retry`, with the number of retries: {{"max": 3, "{key}": ...}}'
        for name, key in _RETRY_KEYS.items()
    },
    **{name: f"it belongs in the `action` of {kind}" for name, kind in _OF_ACTION.items()},
    "ok_code": 'it belongs in `expect`: {"codes": [...]}',
    "expect_text": 'it belongs in `expect`: {"text": [...]}',
    "fail_on_text": 'it belongs in `expect`: {"no_text": [...]}',
    "needs_wait": 'it belongs in `needs`: {"jobs": [...], "wait": ...}',
    "check_url": 'it belongs in `check`: {"kind": "http", "method": "GET", "url": ...}',
    **dict.fromkeys(("at", "run_at", "time"), 'use `schedule`: "daily at HH:MM", or "@at TIME"'),
    **dict.fromkeys(("max_duration", "time_limit"), "did you mean 'timeout'?"),
    "timeout_ms": 'use `timeout`, in seconds or with a unit: "500ms"',
    "max_retries": "did you mean 'retry'?",
    "start_url": "did you mean 'start_by_url'?",
    "stop_at": "did you mean 'end_at'?",
    "run_as": "use `user`, in the `action` of a command or script",
    "disabled": "use `enabled`, with the opposite value",
    **dict.fromkeys(("once", "run_once"), "use `repeat`, with the opposite value"),
}


def unknown_job_field(name: str, own_names: Sequence[str], pointer: str) -> FieldProblem:
    """Return the problem of an unknown field. Only a near typo gets another scheduler's name."""
    plain_name = name[:100].lower().replace("-", "_")
    aliases = similar_names(plain_name, compat.JOB_FIELDS, _TYPO_SIMILARITY)
    problem = unknown_field(name, [*own_names, *aliases], pointer)
    problem.hint = _HINTS.get(plain_name, problem.hint)
    return problem
