"""Requests of Scheduler0's published clients, and the calls of Everbell's own API that answer them.

Clients send the header ``X-Account-ID``. The modules beside this one declare their routes.
"""

from collections.abc import Awaitable, Callable, Mapping
from typing import Any, NamedTuple, Protocol

from everbell.domain.errors import FieldProblem, LimitError, ValidationError
from everbell.domain.rights.levels import Scope
from everbell.domain.run import Run
from everbell.ports.store import Page, RunFilter

NOT_SUPPORTED = (
    "Everbell has no accounts, features, local executors or prompts; use its command line to back"
    " up and restore"
)
PEOPLE = ("deletedBy", "archivedBy", "modifiedBy", "createdBy")
"""Fields that say who makes a request. Clients send whole records, so a deletion may still carry
``createdBy``. The first of these that is set counts."""
LIST = ("limit", "offset", "orderBy", "orderByDirection")
"""The query of lists."""

Record = dict[str, Any]


class OwnApi(Protocol):
    """Calls Everbell's own API with the rights of the client."""

    async def __call__(
        self, route: str, key: object = "", *, body: Any = None, **query: object
    ) -> Record:
        """Return the response to a request: ``data``, and for lists ``page``. Raises UserError."""
        ...


class ClientRequest(NamedTuple):
    """A request of a client."""

    own: OwnApi
    # Returns runs that the client may see, latest first.
    list_runs: Callable[[RunFilter, int], Awaitable[list[Run]]]
    compute: Callable[..., Awaitable[Any]]  # calls a function off the event loop
    max_batch: int  # the most jobs in one request
    default_retries: int  # this and `retry_delay_s` apply to jobs that have no `retry`
    retry_delay_s: float
    key: str  # the {id} in the path; "" = the route has none
    query: Mapping[str, str]
    page: Page
    body: Any
    account: int  # from X-Account-ID; records show it as `accountId`
    # The time and a random text. Both stay the same if a request is repeated with its idempotency
    # key.
    now_us: int
    unique: str
    server: tuple[str, str]  # the name and the address of this node

    def field(self, name: str) -> Any:
        """Return a field of the body; None if it is missing. Raises ValidationError."""
        if not isinstance(self.body, dict):
            raise ValidationError.of(FieldProblem("", "must be a JSON object"))
        return self.body.get(name)

    def choice(self, name: str, *choices: str) -> str:
        """Return a parameter; "" if it is missing. Raises ValidationError for an unknown value."""
        text = self.query.get(name, "")
        if text and text not in choices:
            hint = f"one of {', '.join(choices)}"
            raise ValidationError.of(FieldProblem(name, f"is {text[:40]!r}", hint=hint))
        return text


Handler = Callable[[ClientRequest], Awaitable[Any]]


class Route(NamedTuple):
    """A route of the clients. ``scope`` None = no login. ``handler`` returns the ``data``."""

    name: str
    scope: Scope | None
    query: tuple[str, ...]
    status: int
    handler: Handler


def route(
    name: str, scope: Scope | None, query: tuple[str, ...] = (), status: int = 200
) -> Callable[[Handler], Route]:
    """Declare a route above its handler, as ``api.call.Endpoint`` does."""
    return lambda handler: Route(name, scope, query, status, handler)


def person(body: Any) -> str:
    """Return who makes a request, for the audit log; "" if the client doesn't say."""
    record = body[0] if isinstance(body, list) and body else body
    if not isinstance(record, dict):
        return ""
    for field in PEOPLE:
        name = record.get(field)
        if isinstance(name, str) and name and name.isprintable():
            return name[:100]
    return ""


async def page_of(
    request: ClientRequest,
    plural: str,
    route: str,
    show: Callable[[ClientRequest, Record], Record],
    **query: object,
) -> Record:
    """Return a page of a list: the oldest records first, unless the client wants the newest."""
    request.choice("orderBy", "date_created", "dateCreated")
    descending = request.choice("orderByDirection", "asc", "desc", "ASC", "DESC").lower() == "desc"
    limit = request.page.limit
    offset = request.page.offset
    if descending:
        # Our API lists the oldest first. So fetch the page counted from the end, and reverse it.
        answer = await request.own(route, limit=1, **query)
        total = answer["page"]["total"]
        end = max(total - offset, 0)
        offset = max(end - limit, 0)
        limit = end - offset
        if not limit:
            return {"total": total, plural: []}
    answer = await request.own(route, limit=limit, offset=offset, **query)
    records = answer["data"]
    total = answer["page"]["total"]
    # Our API cuts a page short if it has too many bytes. The client would miss the other records.
    if len(records) < min(limit, total - offset):
        raise LimitError(f"{limit} {plural} are too large for one page", hint="use a lower limit")
    shown = [show(request, record) for record in records]
    return {"total": total, plural: shown[::-1] if descending else shown}


def shown(request: ClientRequest, record: Record) -> Record:
    """Return the fields that all records have."""
    return {
        "id": record["id"],
        "accountId": request.account,
        "dateCreated": record["created_at"],
        "dateModified": record.get("updated_at"),
    }
