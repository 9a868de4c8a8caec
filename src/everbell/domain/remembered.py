"""The names under which the store remembers small facts for a while (``remember``, ``recall``).

Nodes of several releases share these names, so never change one.
"""

from __future__ import annotations

from typing import Literal, NewType

from everbell.domain.job import AlertOn

Topic = NewType("Topic", str)
"""A name from this module. The store's methods accept no other text."""

Prefix = Literal[
    "node",  # node id: its name, for the runs that outlast it
    "clone",  # agent id: two processes of one instance were running at once
    "unreadable",  # job id, version: the nodes that can't plan it
    "kill",  # run id: a cancelled run is to be killed
    "ping",  # run id: the pings of an external job
    "sent",  # run id: the addresses that have received a message
    "alert",  # alert id, start of a period: its events
    "first",  # alert id, start of a period: its first event; by job id, when each job had one
    "closed",  # the topic of a period: that it is being closed, and the events that count
    "periods",  # alert id: when its periods began
    "urgent periods",  # alert id: the same for short periods
    "events",  # alert id, job id: the job's failures and recoveries
    "spell",  # job id: what each alert last reported about its health
    "resumed",  # the labels of machines whose drain has ended
    "finishing",  # node id: when it stepped aside, and began to start no more runs
    "users",  # project id, or 0 for all: the scopes that its limited users have ever had
    "name",  # kind, id: what the audit log calls a hold, or something that was deleted
    "deleted job",  # name: the ids of the deleted jobs that had it
    "last deleted job",  # name: by project id, the latest deletion of a job that had it
]
"""What a topic is about, with the parts that follow it."""

FOREVER_US = 253_402_300_799_000_000
"""The end of the year 9999. No release deletes what is remembered with this time."""

ATTENTION = Topic("attention")
"""Its keys are the ids of jobs that may need attention; values are empty, or their records."""

REFUSED_INSTANCES = Topic("refused instances")
"""Its keys are the ids of agents; each value is the latest ``agents.clones.Refusal``."""


def topic(prefix: Prefix | AlertOn, *parts: int | str) -> Topic:
    """Return a topic. An event of alerts, with alert id and run id, says that it was reported."""
    return Topic(" ".join((prefix, *map(str, parts))))


def request_topic(credential_id: int, route: str) -> Topic:
    """Return the topic of a route's idempotency keys. It alone begins with a digit."""
    return Topic(f"{credential_id} {route}")


def answer_topic(request: str) -> Topic:
    """Return the topic of the responses to the requests of a ``request_topic``."""
    return Topic(f"{request} answer")
