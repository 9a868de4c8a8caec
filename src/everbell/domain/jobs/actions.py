"""What a job runs: a record for each kind of action. ``kinds`` describes how they differ."""

from typing import Any, Literal

import msgspec

from everbell.domain.record import Record, RecordWithJson

Method = Literal["GET", "POST", "PUT", "PATCH", "DELETE", "HEAD"]

HOME = "~"
"""As a ``cwd``: the home of the job's user, on the machine that runs it."""


class Tls(Record, frozen=True):
    """Private TLS for one callback. Both fields are PEM text, or a reference to a secret with it.

    ``ca`` replaces the system's authorities. ``client`` has the certificate to present, its chain
    and its key, and must be a secret.
    """

    ca: str | None = None
    client: str | None = None


class OAuth(Record, frozen=True):
    """The OAuth client whose access token a callback sends, as ``Authorization: Bearer``.

    The node fetches the token from ``token_url`` with client credentials, and renews it.
    ``client_secret`` must be a reference to a secret. ``scope``, ``audience`` and ``resource`` are
    sent to the provider if they are set.
    """

    token_url: str
    client_id: str
    client_secret: str
    scope: str | None = None
    audience: str | None = None
    resource: str | None = None


class HttpAction(Record, frozen=True, tag_field="kind", tag="http"):
    """An HTTP request. ``success`` lists the successful statuses, such as ``2xx`` or ``404``.

    ``batch``: runs that start together and have the same request share one, with an array as body.
    ``format``: what the body, or each element of the array, contains: ``scheduler0`` = the fields
    that Scheduler0 sends. ``body`` is sent instead of Everbell's own body.
    ``template``: references such as ``${run.slot}`` are filled in the URL, headers and body.
    """

    url: str
    method: Method = "POST"
    headers: dict[str, str] = {}
    success: tuple[str, ...] = ("2xx",)
    batch: bool = False
    format: Literal["everbell", "scheduler0"] = "everbell"
    body: str | None = None
    template: bool = False
    tls: Tls | None = None
    oauth: OAuth | None = None

    def has_header(self, name: str) -> bool:
        """Return whether the job sets the header with this lower-case name."""
        return any(header.lower() == name for header in self.headers)


class CommandAction(Record, frozen=True, tag_field="kind", tag="command"):
    """A program with its arguments, started without a shell.

    ``cwd`` is a full path, or ``~`` for its user's home, which a new job gets by default. A stored
    job without ``cwd`` runs in an empty directory, and ``""`` chooses that.
    ``env`` is added to a small allow-listed environment; ``user`` needs a privileged node.
    ``umask`` is octal text such as ``022``; null = the node's. ``keep_background``: programs that
    it starts in the background continue after it exits.
    """

    argv: tuple[str, ...]
    cwd: str | None = None
    env: dict[str, str] = {}
    user: str | None = None
    umask: str | None = None
    keep_background: bool = False


class ScriptAction(Record, frozen=True, tag_field="kind", tag="script"):
    """A script that is stored with the job and run by an interpreter: sh, bash, python or node.

    Without ``interpreter``, the ``#!`` line decides; without such a line, it is sh. The other
    fields are those of a command.
    """

    text: str
    interpreter: str = ""
    args: tuple[str, ...] = ()
    cwd: str | None = None
    env: dict[str, str] = {}
    user: str | None = None
    umask: str | None = None
    keep_background: bool = False


class ContainerAction(Record, frozen=True, tag_field="kind", tag="container"):
    """A command in a running Docker or Podman container; without ``argv``, a stopped one starts.

    Either ``container`` is its name, or ``service`` is a Compose project and service, such as
    ``shop/db``. ``cwd``, ``env`` and ``user`` are for a command; null = the container's own.
    ``restart`` restarts the running container instead, or each of the service's in turn.
    """

    container: str = ""
    service: str = ""
    argv: tuple[str, ...] = ()
    cwd: str | None = None
    env: dict[str, str] = {}
    user: str | None = None
    restart: bool = False


class PythonAction(RecordWithJson, frozen=True, tag_field="kind", tag="python"):
    """A Python function, named ``module:function``; its arguments and result are JSON values.

    ``mode``: ``auto`` awaits an async function and calls any other function in a thread; ``inline``
    calls it on the event loop, so it must not block; ``subprocess`` starts an interpreter that can
    be killed. ``app`` is the program that registered the function; ``retired`` says why that
    program no longer has it. ``of``: the job for which the program added this schedule at run
    time; ``own_kwargs`` names the ``kwargs`` that don't come from that job.
    """

    JSON_FIELDS = ("args", "kwargs")

    function: str
    args: tuple[Any, ...] = ()
    kwargs: dict[str, Any] = {}
    mode: Literal["auto", "thread", "inline", "subprocess"] = "auto"
    app: str = ""
    retired: str = ""
    of: str = ""
    own_kwargs: tuple[str, ...] = ()


class QueueAction(RecordWithJson, frozen=True, tag_field="kind", tag="queue"):
    """A message for other programs, on the queue ``driver`` from the settings.

    ``data`` replaces the job's. The run fails if the queue already has ``max_length`` messages;
    0 = no limit, null = the node's setting.
    """

    JSON_FIELDS = ("data",)

    driver: str
    data: Any = None
    max_length: int | None = None


class ExternalAction(Record, frozen=True, tag_field="kind", tag="external"):
    """Nothing runs here: another machine's cron, a CI job or a laptop runs the job and sends pings.

    A run without a ping fails ``grace`` after its planned time. Another ``url_number`` gives the
    job a new ping URL, and the old one stops working.
    """

    grace_s: float = msgspec.field(default=3600.0, name="grace")
    url_number: int = 1


AlertOn = Literal[
    "failure", "recovered", "parked", "missed", "late", "long", "short", "skipped", "output"
]


class NotifyAction(Record, frozen=True, tag_field="kind", tag="notify"):
    """A message to people: mail to ``ops@example.com``, or a signed request to ``https://...``.

    A job with this action and without a schedule is an alert: it reports events (``on``) of the
    project's jobs, or only of those with the names ``jobs`` or with one of the ``tags``. A tag
    such as ``!noisy`` removes the jobs with that tag from these, or from all. ``late``
    is a run that starts more than 5 minutes after its time, ``skipped`` one that did not run
    because too many others were running or waiting, ``output`` a successful one that wrote
    something, and ``short`` one that took less than half as long as each of the last ten.
    ``after``: how many runs must fail in a row. ``per_hour``: message limit; the first event is
    reported at once, and those that follow closely in a summary. ``quiet``: a time of day without
    messages, such as ``22:00-07:00`` in the job's time zone; a summary follows.
    """

    to: tuple[str, ...]
    on: tuple[AlertOn, ...] = ("failure", "recovered", "parked", "missed", "late", "long")
    after: int = 1
    jobs: tuple[str, ...] = ()
    tags: tuple[str, ...] = ()
    per_hour: int = 30
    quiet: str = ""

    @property
    def has_several_channels(self) -> bool:
        """Whether the addresses can fail independently. Even one mailbox can be full alone."""
        return len(self.to) > 1


NEW_ALERT_ON: tuple[AlertOn, ...] = (*NotifyAction(to=()).on, "short")
"""The events of an alert that names none. The field's default is that of stored alerts."""

Action = (
    HttpAction
    | CommandAction
    | ScriptAction
    | ContainerAction
    | PythonAction
    | QueueAction
    | ExternalAction
    | NotifyAction
)
