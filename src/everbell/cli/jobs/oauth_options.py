"""The options of ``job create`` and ``job edit`` for the OAuth client of a callback."""

from typing import Any

import click

from everbell.domain.errors import UsageError
from everbell.domain.messages import Do, Message

OAUTH_OPTIONS = (
    click.option(
        "--oauth-token-url",
        metavar="URL",
        help="Send an OAuth access token, fetched from this URL; `none` sends none.",
    ),
    click.option("--oauth-client-id", metavar="ID", help="The id of the OAuth client."),
    click.option(
        "--oauth-client-secret",
        metavar="SECRET",
        help="The secret of the OAuth client, as '${secret.NAME}'.",
    ),
    click.option(
        "--oauth-scope",
        metavar="TEXT",
        multiple=True,
        callback=lambda _context, _option, scopes: " ".join(scopes) if scopes else None,
        help="Scopes, separated by spaces, or `none`. Repeatable.",
    ),
    click.option("--oauth-audience", metavar="TEXT", help="The token's audience, or `none`."),
    click.option("--oauth-resource", metavar="URI", help="The token's resource, or `none`."),
)
_REQUIRED = ("token_url", "client_id", "client_secret")
_OPTIONAL = ("scope", "audience", "resource")


def oauth_settings(options: dict[str, Any], *, partial: bool) -> dict[str, Any]:
    """Return what the options set in an action; None removes a part. Raises UsageError.

    ``partial``: it is an edit, so the job may already have the other parts.
    """
    given = {
        name: value
        for name in (*_REQUIRED, *_OPTIONAL)
        if (value := options.get(f"oauth_{name}")) is not None
    }
    if not given:
        return {}
    if given.get("token_url") == "none":
        return {"oauth": None}
    # The value may be the secret itself, so it is neither sent nor repeated.
    if "client_secret" in given and not given["client_secret"].startswith("${"):
        hint = Message(
            t"store it with `{Do('secret set NAME')}`, then write '${{secret.NAME}}', in quotes"
        )
        raise UsageError("--oauth-client-secret takes a reference to a secret", hint=hint)
    missing = [f"--oauth-{name.replace('_', '-')}" for name in _REQUIRED if name not in given]
    if missing and not partial:
        raise UsageError("the OAuth client is incomplete", hint=f"add {' and '.join(missing)}")
    removed = {name: None for name in _OPTIONAL if given.get(name) == "none"}
    return {"oauth": given | removed}
