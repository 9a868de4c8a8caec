"""Keeps an address of ntfy in the form in which release 1.12 has stored it. Pure."""

from msgspec.structs import replace

from everbell.domain.jobs.actions import NotifyAction
from everbell.domain.jobs.definition import Definition

_ADDED_TEMPLATE = (
    "&message=%7B%7Bor%20.message%20%28printf%20%22%25.999s%22%20.job.data.text%29%7D%7D"
)
"""What ``push.stored_address`` adds to that form. Our requests give the same message with both."""


def with_stored_addresses(wanted: Definition, stored: Definition) -> Definition:
    """Return an alert of a file with the stored form of its addresses, which mean the same.

    Otherwise, `apply --plan` would report a change for a file that no one has edited.
    """
    if not (isinstance(wanted.action, NotifyAction) and isinstance(stored.action, NotifyAction)):
        return wanted
    addresses = []
    for address in wanted.action.to:
        earlier_form = address.replace(_ADDED_TEMPLATE, "")
        addresses.append(earlier_form if earlier_form in stored.action.to else address)
    return replace(wanted, action=replace(wanted.action, to=tuple(addresses)))
