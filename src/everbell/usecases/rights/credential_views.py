"""The public form of an API key, for every interface."""

import msgspec

from everbell.domain.rights.credentials import ApiKey
from everbell.shapes.forms import show
from everbell.shapes.records import (
    CreatorOut,
    CredentialOut,
)
from everbell.shapes.times import iso


def credential(it: ApiKey, secret: str | None = None) -> CredentialOut:
    """Show a credential. Its secret is only included right after it was created."""
    return show(
        CredentialOut,
        it,
        created_by=show(CreatorOut, it.creator),
        old_secret_until=iso(it.old_until_us) if it.old_hash else None,
        api_secret=msgspec.UNSET if secret is None else secret,
    )
