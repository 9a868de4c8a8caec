"""Which nodes count when Everbell asks who would take a run."""

import pytest
from msgspec.structs import replace

from everbell.domain.machines.takers import is_live_worker, missing_roles, taken_since_us
from support.contracts.making import NOW, node

FULL = node(lease=NOW)
AGENT = replace(FULL, roles=("worker", "agent"))


@pytest.mark.parametrize(
    ("changes", "takes_runs", "keeps_roles"),
    [
        ({}, True, True),
        ({"state": "throttled"}, True, True),
        ({"drained": "repair"}, False, True),
        ({"state": "draining", "drained": "repair"}, False, True),
        ({"state": "draining"}, False, False),
        ({"state": "dead"}, False, False),
        ({"lease_until_us": NOW - 1}, False, False),
        ({"roles": AGENT.roles}, False, False),
        ({"roles": ("api",)}, False, False),
    ],
)
def test_a_node_takes_runs_and_keeps_its_roles(changes, takes_runs, keeps_roles):
    changed = replace(FULL, **changes)
    assert is_live_worker(changed, NOW) == takes_runs
    beside_an_api_node = [replace(FULL, roles=("api",)), changed]
    assert missing_roles(beside_an_api_node, NOW) == (
        [] if keeps_roles else ["scheduler", "worker"]
    )


def test_no_role_is_missing_while_no_node_is_up():
    assert missing_roles([AGENT, replace(FULL, state="left")], NOW) == []


def test_a_label_is_taken_since_its_first_machine_started():
    machines = [
        replace(FULL, labels=("db",), started_us=5),
        replace(AGENT, labels=("db", "web"), started_us=3),
        replace(FULL, labels=("web",), started_us=9),
    ]
    assert taken_since_us(machines) == {"": 5, "db": 3, "web": 3}
