"""Responses about sessions of the dashboard."""

from __future__ import annotations

from everbell.domain.records import Credential
from everbell.shapes.forms import Out, Time, shows


@shows(Credential, "api_key", "secret_hash", "old_hash", "old_until_us", "archived", "origin")
class SessionOut(Out, frozen=True, kw_only=True):
    """A session of the dashboard, or a link that can start one.

    ``method``: how the person was identified: ``key``, ``local``, ``oidc`` or ``proxy``.
    """

    method: str


class SignInLinkOut(Out, frozen=True, kw_only=True):
    """A link that signs in once. ``path`` is the part of ``url`` after the server's address."""

    url: str
    path: str
    expires_at: Time
