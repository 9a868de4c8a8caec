"""Declares the meaning and the bounds of fields."""

from typing import Any, Literal, NamedTuple

from msgspec import Meta


class Rule:
    """A field's meaning and bounds, written as ``Annotated[int, Rule("...", ge=0, le=100)]``.

    The bounds are checked for new and changed jobs (`everbell.shapes`) and appear in
    ``openapi.json``. Stored jobs aren't checked again, so they stay readable when a bound changes.

    Args:
        description: shown in the API reference.
        schema: additional JSON schema keywords, for rules that other code checks.
        bounds: as for ``msgspec.Meta``: ge, gt, le, min_length, max_length, pattern.
    """

    def __init__(
        self, description: str = "", schema: dict[str, Any] | None = None, **bounds: Any
    ) -> None:
        self.meta = Meta(description=description or None, extra_json_schema=schema, **bounds)


def duration(**bounds: float) -> Rule:
    """Declare a duration in seconds, which can also be a text such as ``5m``."""
    return Rule(
        "Seconds, or a string such as 5m or 1h30m", {"format": "everbell-duration"}, **bounds
    )


class Count(NamedTuple):
    """A number in a request, from 1 to ``maximum``. The API and the command line share it."""

    default: int
    maximum: int

    @property
    def meta(self) -> Meta:
        """The bounds, for ``Annotated[int, ...]``."""
        return Meta(ge=1, le=self.maximum)


BACKFILL_RUNS = Count(default=100, maximum=1000)
BackfillPart = Literal["upstream", "downstream", "succeeded"]
"""What a backfill can include: the jobs that its job needs, those that need it, and done slots."""
PLAN_DAYS = Count(default=7, maximum=366)
NEXT_SLOTS = Count(default=5, maximum=100)
NEXT_RUNS = Count(default=100, maximum=1_000)
FOLDED_ABOVE = 12
"""In the next runs of all jobs, a job with more slots than this has only one line."""
MAX_SHARED_LIMIT = 10_000

MASK = "********"
"""Replaces a value in responses and files. If a request contains it, the stored value is kept."""

MAX_URL = 8_192
DAY_S = 86_400.0
YEAR_S = 366 * DAY_S
WEEKDAYS = ("sunday", "monday", "tuesday", "wednesday", "thursday", "friday", "saturday")
"""In the order of cron, where Sunday is 0."""
MAX_NAME = 200
MAX_SCHEDULE = 1000
MAX_TEXT = 4000

NAME = Rule(
    "Printable, no surrounding spaces, and not like an id",
    {"format": "everbell-name"},
    min_length=1,
    max_length=MAX_NAME,
)
LABEL = Rule("Printable, no surrounding spaces", {"format": "everbell-name"}, max_length=MAX_NAME)
TEXT = Rule(schema={"format": "everbell-text"}, max_length=MAX_TEXT)
API_KEY = Rule(
    "32 to 500 ASCII characters without spaces and colons, chosen randomly",
    pattern="^[!-9;-~]{32,500}$",
)
TAG = Rule(schema={"format": "everbell-name"}, min_length=1, max_length=64)
MAX_OWNER = 200
OWNER = Rule("The file that the job comes from", {"format": "everbell-name"}, max_length=MAX_OWNER)
SCHEDULE = Rule(
    "A cron expression, or another schedule: see the reference of schedules",
    {"minLength": 1, "maxLength": MAX_SCHEDULE, "format": "everbell-schedule"},
)
TIMEZONE = Rule("IANA name", {"minLength": 1, "maxLength": 100, "format": "everbell-timezone"})
EXCLUSION = Rule(schema={"format": "everbell-exclusion"})
MAX_EXCLUSIONS = 1000
EXCLUSIONS = Rule(
    "Times without runs: 2026-12-25, --12-25, --12-24..--01-06, sat,sun 22:00-06:00",
    {"maxItems": MAX_EXCLUSIONS},
)

FILE_FORMAT = 1
"""The ``format_version`` of exports. Raise it if an omitted field gets another meaning, and keep
reading the earlier ones. A file without one has version 1."""
