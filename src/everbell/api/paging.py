"""Pages of lists.

A cursor has the sort key of the last item of a page, so the next page doesn't depend on items that
were added or deleted before that one. It also has the number of items so far, for ``page.offset``.
"""

from __future__ import annotations

import base64
from collections.abc import Callable, Sequence
from typing import Annotated, Any, TypeVar

import msgspec
from msgspec.structs import replace
from starlette.responses import Response

from everbell.api.call import LIMIT, OFFSET, Call, Param, answer
from everbell.domain.jobs.order import NO_SLOT, SortKey
from everbell.ports.job_filter import Page
from everbell.serving.problems import ParameterError
from everbell.shapes.records import PageOut

T = TypeVar("T")
CURSOR = Param(
    "cursor",
    "page.next from the previous response; `offset` is then ignored.",
    {"type": "string", "pattern": "^[0-9A-Za-z_-]+$"},
)
PAGED = (LIMIT, CURSOR, OFFSET)

_Number = Annotated[int, msgspec.Meta(ge=-NO_SLOT, le=NO_SLOT)]
_Text = Annotated[str, msgspec.Meta(pattern="^[^\0]*$")]
_Cursor = tuple[Annotated[int, msgspec.Meta(ge=0, le=1 << 40)], tuple[_Number | _Text, ...]]


class Paging:
    """The page that a request asks for. ``types`` are those of the parts of the list's sort key.

    ``page`` is what to read, and ``passed`` counts the items before it. Raises ParameterError.
    """

    def __init__(self, call: Call, *types: type) -> None:
        self._call = call
        self.page: Page = call.page()
        self.passed = self.page.offset
        cursor = call.typed("cursor")
        # A number is the cursor of a search for text, which other lists have always ignored.
        if cursor and not cursor.isdigit():
            self.passed, after = _read(cursor, types)
            self.page = replace(self.page, offset=0 if after else self.passed, after=after)

    def by_position(self) -> Page:
        """Continue after the number of items so far, instead of after a key; return the page."""
        self.page = replace(self.page, offset=self.passed, after=())
        return self.page

    def part(self, items: Sequence[T], key: Callable[[T], SortKey]) -> tuple[list[T], int]:
        """Return the page of a whole list and the count, as a store would."""
        rest = sorted((item for item in items if key(item) > self.page.after), key=key)
        return rest[self.page.offset :][: self.page.limit], len(rest)

    async def answer(
        self, shown: list[Any], count: int, keys: Sequence[SortKey], **extra: Any
    ) -> Response:
        """Return a page. ``count`` is the store's, and the next page follows the last key."""
        total = self.passed - self.page.offset + count
        end = self.passed + len(shown)
        page = PageOut(limit=self.page.limit, offset=self.passed, total=total, next=None)
        if end < total:
            last_key = keys[-1] if keys else self.page.after
            text = msgspec.json.encode((end, last_key))
            cursor = base64.urlsafe_b64encode(text).decode().rstrip("=")
            page = replace(page, limit=len(shown), next=cursor)
        return answer(shown, page=page, **extra)

    async def answer_part(
        self, items: Sequence[T], key: Callable[[T], SortKey], show: Callable[[T], Any]
    ) -> Response:
        """Return the page of a whole list."""
        part, count = self.part(items, key)
        return await self.answer([*map(show, part)], count, [*map(key, part)])


def _read(cursor: str, types: tuple[type, ...]) -> tuple[int, SortKey]:
    padding = "=" * (-len(cursor) % 4)
    try:
        text = base64.b64decode(cursor + padding, b"-_", validate=True)
        passed, after = msgspec.json.decode(text, type=_Cursor)
        if not after or tuple(map(type, after)) == types:
            return passed, after
    except (ValueError, msgspec.MsgspecError):
        pass
    hint = "send page.next from the last response, with the same filters and order"
    raise ParameterError("cursor can't be read", hint=hint)
