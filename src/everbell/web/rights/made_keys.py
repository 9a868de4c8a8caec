"""The question about the API keys that a removed person or a revoked key has made."""

from collections.abc import Awaitable, Callable

from starlette.responses import Response

from everbell.domain.rights.creators import MadeKeysChoice, key_label
from everbell.usecases.rights.removal import Question
from everbell.web.shared.sheets import Field, Sheet, ask
from everbell.web.shared.visit import Visit, invalid

_OPTIONS = {
    "revoke": "Revoke them: programs that use them are refused",
    "keep": "Keep them: they continue to work, and you become their creator",
}


async def ask_about_keys(
    visit: Visit,
    question: Question,
    decide: Callable[[MadeKeysChoice], Awaitable[None]],
    list_page: str,
) -> Response:
    """Name the keys, call ``decide`` with the choice, and then return to ``list_page``."""
    name = question.source.name

    async def save() -> Response:
        if visit.text("made_keys") == "revoke":
            await decide("revoke")
            return visit.done(f"Revoked the API keys from {name}", list_page)
        if visit.text("made_keys") == "keep":
            await decide("keep")
            return visit.done(f"Kept the API keys from {name}", list_page)
        raise invalid("made_keys", "is missing", "choose one of the two")

    sheet = Sheet(
        f"What happens to the API keys from {name}?",
        f"{name} has no access anymore, but these keys still work.",
        "Confirm",
        visit.url(list_page),
        fields=(Field("made_keys", "These keys", "radio", options=_OPTIONS),),
        details=[key_label(key) for key in question.keys],
    )
    return await ask(visit, sheet, save)
