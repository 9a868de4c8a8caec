"""Divides the API's lists into pages, and reads and writes their cursors.

A cursor is a JSON pair in base64. After the first 50 jobs by name, it may be ``[50, ["sync", 7]]``:
the number of items so far, for ``page.offset``, and the sort key of the last one. The next page
begins after that key, so it isn't shifted by items that were added or deleted in front of it.
"""

import base64
from collections.abc import Callable, Sequence
from typing import Annotated, Any

import msgspec
from msgspec.structs import replace
from starlette.responses import Response

from everbell.api.call import LIMIT, OFFSET, Call, Param, answer
from everbell.domain.jobs.order import NO_SLOT, SortKey
from everbell.ports.job_filter import Page
from everbell.serving.problems import ParameterError
from everbell.shapes.records import PageOut

CURSOR = Param(
    "cursor",
    "page.next from the previous response; `offset` is then ignored.",
    {"type": "string", "pattern": "^[0-9A-Za-z_-]+$"},
)
PAGED = (LIMIT, CURSOR, OFFSET)

# Clients can send any cursor, so its parts are bounded before they reach a query. NO_SLOT (2**62)
# is the largest number in a sort key: it sorts the jobs without a next slot last.
_Number = Annotated[int, msgspec.Meta(ge=-NO_SLOT, le=NO_SLOT)]
_Text = Annotated[str, msgspec.Meta(pattern="^[^\0]*$")]
_Cursor = tuple[Annotated[int, msgspec.Meta(ge=0, le=1 << 40)], tuple[_Number | _Text, ...]]


class Paging:
    """The page that a request asks for. Raises ParameterError.

    ``types`` are the types of the parts of the list's sort key, such as ``str, int`` for name and
    id.
    """

    def __init__(self, call: Call, *types: type) -> None:
        self._call = call
        self.page: Page = call.page()  # what to read from the store
        self.passed = self.page.offset  # how many items of the list come before this page
        cursor = call.typed("cursor")
        # A plain number is the cursor of `GET /jobs?text=...`, which does its own paging. Other
        # lists ignore it instead of refusing it.
        if cursor and not cursor.isdigit():
            self.passed, after = _read(cursor, types)
            # A cursor whose key is empty can only continue by position.
            self.page = replace(self.page, offset=0 if after else self.passed, after=after)

    def by_position(self) -> Page:
        """Continue after the number of items so far, instead of after a key; return the page.

        This is for lists where a key doesn't work, such as jobs in the order that the caller named
        them.
        """
        self.page = replace(self.page, offset=self.passed, after=())
        return self.page

    def part[T](self, items: Sequence[T], key: Callable[[T], SortKey]) -> tuple[list[T], int]:
        """Return the page of a list in memory, and the count for ``answer``, as a store would."""
        rest = sorted((item for item in items if key(item) > self.page.after), key=key)
        return rest[self.page.offset :][: self.page.limit], len(rest)

    async def answer(
        self, shown: list[Any], count: int, keys: Sequence[SortKey], notes: Sequence[str] = ()
    ) -> Response:
        """Return the response with the items ``shown``. The next page follows the last of ``keys``.

        ``count`` is the number of items after the cursor's key, including any that the offset
        skips. Without a key, it is the length of the whole list.
        """
        # With a key, the offset is 0 and we add the items passed. Without one, the two cancel out.
        total = self.passed - self.page.offset + count
        end = self.passed + len(shown)
        page = PageOut(limit=self.page.limit, offset=self.passed, total=total, next=None)

        if end < total:
            last_key = keys[-1] if keys else self.page.after
            text = msgspec.json.encode((end, last_key))
            cursor = base64.urlsafe_b64encode(text).decode().rstrip("=")
            # A page of large jobs can end early. `offset + limit` must still be where the next page
            # begins.
            page = replace(page, limit=len(shown), next=cursor)
        return answer(shown, page=page, notes=notes)

    async def answer_part[T](
        self, items: Sequence[T], key: Callable[[T], SortKey], show: Callable[[T], Any]
    ) -> Response:
        """Return the response with the requested page of a list that is in memory."""
        part, count = self.part(items, key)
        return await self.answer([*map(show, part)], count, [*map(key, part)])


def _read(cursor: str, types: tuple[type, ...]) -> tuple[int, SortKey]:
    """Return a cursor's number of items and its key. Raises ParameterError."""
    padding = "=" * (-len(cursor) % 4)
    try:
        text = base64.b64decode(cursor + padding, b"-_", validate=True)
        passed, after = msgspec.json.decode(text, type=_Cursor)
        if not after or tuple(map(type, after)) == types:
            return passed, after
    except ValueError, msgspec.MsgspecError:
        pass
    hint = "send page.next from the last response, with the same filters and order"
    raise ParameterError("cursor can't be read", hint=hint)
