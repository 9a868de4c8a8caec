"""Short forms that ask for a few values or a confirmation, as a page or in a dialog."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import NamedTuple

from starlette.responses import Response

from everbell.domain.errors import ForbiddenError, UserError
from everbell.domain.messages import Text
from everbell.web.shared import edits, shown
from everbell.web.shared.render import page
from everbell.web.shared.visit import Visit


class Field(NamedTuple):
    """A field. ``kind``: the type of an input, or ``area``, ``code``, ``radio``, ``checks``.

    ``options``: labels by value, for ``radio``, ``checks`` and ``select``.
    """

    name: str
    label: str
    kind: str = "text"
    value: str = ""
    hint: str = ""
    options: Mapping[str, str] | None = None


class Offer(NamedTuple):
    """A sentence with a link to another form."""

    text: str
    label: str
    url: str


class Sheet(NamedTuple):
    """A form. ``button`` says what it does; "" = it can't be sent. ``cancel`` leaves it."""

    title: str
    text: str
    button: str
    cancel: str
    fields: Sequence[Field] = ()
    details: Sequence[Text] = ()
    """A list below the text."""
    offers: Sequence[Offer] = ()
    """Items with links, shown after ``details`` in the same list."""
    shows: shown.Facts = ()
    """What the form is about, beyond its address. If that changes, the form is shown again."""


async def submit(
    visit: Visit, do: Callable[[], Awaitable[Response]], fields: Sequence[str]
) -> Response | None:
    """Return the response of ``do`` for a POST; None = show the form, with any errors."""
    if not visit.is_post:
        return None
    try:
        return await do()
    except UserError as error:
        if isinstance(error, ForbiddenError) and not any(map(visit.text, fields)):
            raise  # nothing was typed that the form could keep

        def field_of(pointer: str) -> str:
            # A node that refuses an alert's address points to the whole action.
            if pointer == "/action" and "to" in fields:
                return "to"

            # Find the form field that an error's JSON pointer names; "" = the whole form. `min`
            # just picks one if it names several.
            named_fields = set(fields) & set(pointer.split("/"))
            return min(named_fields, default="")

        visit.refuse(error, field_of)
        return None


async def ask(visit: Visit, sheet: Sheet, do: Callable[[], Awaitable[Response]]) -> Response:
    """Show a form, and call ``do`` when it is sent. After an error, it keeps what was typed."""
    if sheet.shows:
        digest = Field(shown.FIELD, "", "hidden", shown.digest(sheet.shows))
        sheet = sheet._replace(fields=(*sheet.fields, digest))

    async def do_as_shown() -> Response:
        if sheet.shows:
            shown.require(visit, sheet.shows)
        return await do()

    done = await submit(visit, do_as_shown, [field.name for field in sheet.fields])
    return done or await page(visit, "sheet.html", sheet=sheet)


async def ask_for_edits(
    visit: Visit, sheet: Sheet, save: Callable[[set[str]], Awaitable[Response]]
) -> Response:
    """Show a form with stored values, and call ``save`` with the names of the edited fields."""
    stored = {field.name: field.value for field in sheet.fields}
    layout = edits.Layout(
        checkboxes=[field.name for field in sheet.fields if field.kind == "checks"]
    )

    async def save_edits() -> Response:
        return await save(await edits.edited_fields(visit, stored, layout))

    # This hidden field has a digest of each value as shown. When the form comes back, it reveals
    # which fields the person has edited, and which another request has changed meanwhile.
    seen = Field("seen", "", "hidden", await visit.page_work.run(edits.digests, stored))
    return await ask(visit, sheet._replace(fields=(*sheet.fields, seen)), save_edits)
