"""How projects share the workers and connections of a node.

A *lane* has the runs of one project that call the same thing. A node is *contested* if the server
has several projects.
"""

import pytest

from everbell.domain.jobs.actions import CommandAction, HttpAction, PythonAction, QueueAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.projects.sharing import Capacity, ProjectQueue, round_robin
from everbell.domain.runs.lanes import Lane, needs_worker
from everbell.domain.runs.waiting import Wait

CALL, COMMAND = HttpAction(url="http://x/"), CommandAction(argv=("true",))


def commands_of(project: int) -> Lane:
    return Lane(project, needs_worker=True, number=0)


def calls_of(project: int) -> Lane:
    return Lane(project, needs_worker=False, number=0)


def fill(capacity: Capacity, lane: Lane) -> int:
    """Start runs of a lane until one is refused; return how many were started."""
    count = 0
    while not capacity.waits_for(lane):
        capacity.take(lane)
        count += 1
    return count


@pytest.mark.parametrize(
    ("action", "check", "expected"),
    [
        (CALL, None, False),
        (QueueAction(driver="x"), CALL, False),
        (COMMAND, None, True),
        (PythonAction(function="m:f"), None, True),
        (CALL, COMMAND, True),
    ],
)
def test_only_callbacks_and_messages_need_no_worker(action, check, expected):
    assert needs_worker(Definition(name="j", action=action, check=check)) is expected


def test_a_project_alone_may_use_everything():
    capacity = Capacity(workers=5, connections=3)

    assert fill(capacity, commands_of(project=1)) == 5
    assert fill(capacity, calls_of(project=1)) == 3


@pytest.mark.parametrize(
    ("workers", "first", "second"), [(1, 1, 0), (2, 1, 1), (4, 3, 1), (10, 9, 1), (100, 90, 9)]
)
def test_beside_others_a_project_takes_nine_tenths_of_the_free_workers(workers, first, second):
    """The share is rounded down, but a project without a worker may take the last one."""
    capacity = Capacity(workers=workers, connections=0, is_contested=lambda: True)

    assert fill(capacity, commands_of(project=1)) == first
    assert fill(capacity, commands_of(project=2)) == second


def test_ten_greedy_projects_still_leave_a_worker_for_a_new_one():
    capacity = Capacity(workers=100, connections=0, is_contested=lambda: True)
    lanes = [commands_of(project) for project in range(10)]

    # They take turns, until each of them is refused.
    while any(not capacity.waits_for(lane) for lane in lanes):
        for lane in lanes:
            if not capacity.waits_for(lane):
                capacity.take(lane)

    assert capacity.free_workers > 0
    assert not capacity.waits_for(commands_of(project=99))


def test_the_limit_of_a_project_counts_its_commands_and_calls_until_one_ends():
    capacity = Capacity(workers=9, connections=9, project_most=3)
    commands = commands_of(project=1)
    capacity.take(commands)

    assert fill(capacity, calls_of(project=1)) == 2
    assert capacity.waits_for(commands) is Wait.PROJECT_RUNS
    assert not capacity.waits_for(commands_of(project=2))

    capacity.take_permit(commands, count=-1)  # the command ends

    assert not capacity.waits_for(commands)


def test_projects_take_turns_by_fewest_active_runs_and_then_by_longest_wait():
    capacity = Capacity(workers=9, connections=9)
    capacity.take(commands_of(project=1))
    busy = ProjectQueue(project_id=1, first_due_us=0, runs=iter(["busy 1", "busy 2", "busy 3"]))
    recent = ProjectQueue(project_id=2, first_due_us=7, runs=iter(["recent 1"]))
    older = ProjectQueue(project_id=3, first_due_us=5, runs=iter(["older 1", "older 2"]))
    empty = ProjectQueue(project_id=4, first_due_us=1, runs=iter([]))

    order = list(round_robin([busy, recent, older, empty], capacity))

    assert order == ["older 1", "recent 1", "busy 1", "older 2", "busy 2", "busy 3"]
