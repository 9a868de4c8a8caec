"""Reads the person that a trusted reverse proxy has identified."""

import hmac
import logging

from everbell.domain.errors import UserError
from everbell.domain.rights.access import Person, plain_groups
from everbell.web.shared.visit import Visit

log = logging.getLogger(__name__)
SECRET_HEADER = "x-everbell-proxy"  # noqa: S105 - a name


def person_of(visit: Visit) -> Person | None:
    """Return the person in the headers; None = there is none. Raises UserError.

    Only the secret counts as proof: an HTTP job can send any header from this machine.
    """
    settings = visit.services.settings.sign_in.proxy
    state = visit.request.app.state
    if not settings.user_header:
        return None
    names = (settings.user_header, settings.groups_header, SECRET_HEADER)
    user, groups, secret = (_header(visit, name) for name in names)
    if not user:
        return None
    if not hmac.compare_digest(secret.encode(), settings.secret.encode()):
        if not getattr(state, "has_logged_proxy", False):
            state.has_logged_proxy = True
            log.warning(
                "ignoring %s from %s: %s is missing or wrong (logged only once)",
                settings.user_header,
                visit.actor.address or "?",
                SECRET_HEADER,
            )
        return None
    # Never both: a group named `a|admins` must not become two.
    separator = "|" if settings.groups_header.lower() == "x-authentik-groups" else ","
    group_names = sorted({group.strip() for group in groups.split(separator)} - {""})
    return Person(subject=user, email=user if "@" in user else "", groups=plain_groups(group_names))


def _header(visit: Visit, name: str) -> str:
    values = visit.request.headers.getlist(name)
    if len(values) > 1:
        message = f"the header {name} was sent twice"
        raise UserError(message, hint="the proxy must replace it, not add to it")
    try:
        return values[0].encode("latin-1").decode().strip() if values else ""
    except UnicodeDecodeError:
        raise UserError(f"the header {name} is not UTF-8") from None
