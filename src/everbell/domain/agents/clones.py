"""Decides whether a process that the server didn't admit is a second instance of an agent. Pure.

If a machine with an agent is cloned, two processes have the same credential. The server admits
one, and refuses the other. But it also refuses the new process after a crash, until the old lease
expires. The two cases differ afterwards: a crashed process is silent, whereas with a clone, the
admitted process (its *session*) keeps sending requests.
"""

from everbell.domain.agents.agents import is_online
from everbell.domain.cluster.node import Node
from everbell.domain.health.server import ServerProblem
from everbell.domain.messages import At, Do, Message
from everbell.domain.record import Record
from everbell.domain.times import US

REPORTED_US = 900 * US
"""How long a second instance is reported after its last attempt to connect."""
LATE_SYNC_US = 15 * US
"""The last request of a process that has crashed may still arrive during this time."""
SHUTDOWN_US = 120 * US
"""Much longer than the usual ``execution.shutdown_grace``."""


class Refusal(Record, frozen=True):
    """The process at ``address`` was refused or had to wait, because another session was online.

    ``session_id`` is that session. ``first_us`` and ``last_us`` are the times of the first and the
    latest attempt. Nodes of several releases read this record, so never rename a field.
    """

    session_id: str
    address: str
    first_us: int
    last_us: int


def second_instance(refusal: Refusal, session: Node, now_us: int) -> ServerProblem | None:
    """Return a problem if ``session`` has stayed in contact since it caused ``refusal``."""
    has_continued = session.heartbeat_us > refusal.first_us + LATE_SYNC_US
    # During a restart, the old process keeps syncing while the new one waits. It isn't a clone.
    # Its state is then "draining". But so is that of an agent that an operator has ``drained``,
    # which may last for days. So a drained agent counts as shutting down only for ``SHUTDOWN_US``.
    may_still_leave = session.heartbeat_us <= refusal.first_us + SHUTDOWN_US
    is_shutting_down = session.state == "draining" and (not session.drained or may_still_leave)
    if not has_continued or is_shutting_down or not is_online(session, now_us):
        return None
    detail = Message(
        t"the instance at {session.address or 'an unknown address'} runs the jobs, and another at"
        t" {refusal.address or 'an unknown address'} tried to connect at {At(refusal.last_us)};"
        t" stop the wrong one, and give each machine its own `{Do('agent add')}`"
    )
    return ServerProblem("second_instance", session.name, detail)
