"""The addresses of an alert in a small cluster, behind the real executor of messages."""

from concurrent.futures import Future
from functools import partial
from types import SimpleNamespace

from msgspec.structs import replace

from everbell.config.schema import Notifications
from everbell.domain.errors import RefusedError
from everbell.domain.jobs.action_rules import read_url
from everbell.domain.jobs.actions import NotifyAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.run import Outcome
from everbell.executors.notify.executor import NotifyExecutor
from everbell.ports.executor import ProgramMail
from everbell.shapes.job_draft import Draft
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from everbell.usecases.work.search.counts import count_of_job
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import DONE

A, B, MAIL = "https://a.example/hook", "https://b.example/hook", "ops@example.com"


class Receivers:
    """Stands for all addresses of an alert. Those in ``down`` fail, and ``refusing`` for good.

    The node's policy refuses the URLs in ``forbidden``, and those in ``forbidden_by_name`` once it
    has resolved their host. Those in ``hanging`` never answer. The mail server defers the mail for
    the recipients in ``full``.
    """

    def __init__(self, small):
        self.small = small
        self.down = set()
        self.refusing = set()
        self.forbidden = set()
        self.forbidden_by_name = set()
        self.hanging = set()
        self.full = set()
        self.received = []
        self.bodies = []
        self.events = []
        self.connect(small.cluster.lives[0])
        small.services.checks["notify"] = lambda _: None

    def connect(self, life, *, recipients=(), can_mail=True):
        http = SimpleNamespace(check=self.check, run=self.request)
        mail = ProgramMail(self.mail) if can_mail else None
        settings = Notifications(recipients=recipients)
        count = partial(count_of_job, self.small.services)
        executor = NotifyExecutor(
            settings, self.small.clock, http, self.small.store, mail, count_undone=count
        )
        executor._threads = SimpleNamespace(submit=at_once)
        life.engine.dependencies.executors["notify"] = executor

    async def alert(self, *to, project=None, **given):
        definition = Definition(name="ops", action=NotifyAction(to=to, **given))
        draft = Draft(definition=definition, project=project)
        return (await jobs.create(self.small.services, LOCAL, [draft]))[0]

    def check(self, action):
        read_url(action.url)
        if action.url in self.forbidden:
            raise RefusedError("callbacks to this host are refused")

    async def request(self, work, cancel, sink):
        url = work.action.url
        if url in self.forbidden_by_name:
            raise RefusedError("callbacks to this host are refused")
        if url in self.hanging:
            await passes(work.timeout_s)
            return Outcome(state="timed_out", error="no answer")
        if url in self.refusing:
            return Outcome(state="failed", code=404, error="HTTP 404", retryable=False)
        if url in self.down:
            return Outcome(state="failed", error="down")
        self.bodies.append(work.action.body)
        # The request for ntfy has only a title in its data.
        self.events += [(event["job"], event["event"]) for event in work.data.get("events", ())]
        self.received.append((url, work.data["title"], work.data.get("text", "")))
        return DONE

    def mail(self, message, sender, to):
        if MAIL in self.down:
            raise ConnectionRefusedError
        text = message.get_body(("plain",)).get_content()
        answers = dict.fromkeys(self.full, "452 mailbox full")
        answers |= dict.fromkeys(self.refusing, "550 no such user")
        accepted = [address for address in to if address not in answers]
        self.received += [(address, message["subject"], text) for address in accepted]
        return {address: answers[address] for address in to if address in answers}

    def titles(self, address):
        return [title for to, title, _ in self.received if to == address]

    def texts(self, address):
        return [text for to, _, text in self.received if to == address]

    async def run(self, job, outcome, wait_s=1):
        self.small.script[job.name, "work"] = [(0, outcome)]
        await self.small.start(job)
        await passes(wait_s)


def at_once(call):
    """Call a function without a thread, which virtual time would not wait for."""
    done = Future()
    try:
        done.set_result(call())
    except OSError as error:
        done.set_exception(error)
    return done


def prints(small, output, outcome):
    async def run(work, cancel, sink):
        sink.write("out", output.encode())
        return outcome

    small.cluster.lives[0].executor.run = run


async def edit_alert(small, *, timezone=None, **fields):
    def edit(alert):
        action = replace(alert.definition.action, **fields)
        zone = timezone or alert.definition.timezone
        return Draft(definition=replace(alert.definition, action=action, timezone=zone))

    await jobs.change(small.services, LOCAL, "ops", edit)
