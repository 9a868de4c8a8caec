"""Creates the first credential of a database, once, even if several nodes start together."""

from everbell.bootstrap.known_databases import read_or_create_id
from everbell.config.secrets import CliKey
from everbell.domain.errors import ConflictError
from everbell.domain.rights.levels import Scope
from everbell.ports.store import Page
from everbell.usecases.context import Actor, Services
from everbell.usecases.ids import api_secret, first_api_key
from everbell.usecases.rights import credentials

ADMIN_SCOPES: tuple[Scope, ...] = ("read", "run", "write", "exec", "admin")


async def create_first_admin(services: Services, actor: Actor) -> CliKey | None:
    """Return a new admin credential, or None if there is any credential. Raises StoreError."""
    existing, _ = await services.store.list_credentials(Page(limit=1))
    if existing:
        return None
    # All nodes choose the same API key. API keys are unique, so only one node can store it.
    key = first_api_key(services.secret_key, await read_or_create_id(services.store))
    secret = api_secret(services.entropy)
    try:
        await credentials.create(
            services, actor, name="first admin", scopes=ADMIN_SCOPES, given=(key, secret)
        )
    except ConflictError:
        return None
    return CliKey(api_key=key, api_secret=secret)
