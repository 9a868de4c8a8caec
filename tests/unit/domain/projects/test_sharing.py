from __future__ import annotations

import pytest

from everbell.domain.job import CommandAction, Definition, HttpAction, PythonAction, QueueAction
from everbell.domain.projects.sharing import (
    Capacity,
    ProjectQueue,
    round_robin,
)
from everbell.domain.runs.lanes import Lane, needs_worker
from everbell.domain.runs.waiting import Wait

CALL, COMMAND = HttpAction(url="http://x/"), CommandAction(argv=("true",))
A, B, A_CALLS = Lane(1, True, 0), Lane(2, True, 0), Lane(1, False, 0)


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
    assert fill(capacity, A) == 5
    assert fill(capacity, A_CALLS) == 3


@pytest.mark.parametrize(
    ("workers", "first", "second"), [(1, 1, 0), (2, 1, 1), (4, 3, 1), (10, 9, 1), (100, 90, 9)]
)
def test_beside_others_a_project_leaves_some_workers_free(workers, first, second):
    capacity = Capacity(workers=workers, connections=0, is_contested=lambda: True)
    assert fill(capacity, A) == first
    assert fill(capacity, B) == second


def test_ten_greedy_projects_still_leave_a_worker_for_a_new_one():
    capacity = Capacity(workers=100, connections=0, is_contested=lambda: True)
    lanes = [Lane(project, True, 0) for project in range(10)]
    while any(not capacity.waits_for(lane) for lane in lanes):
        for lane in lanes:
            if not capacity.waits_for(lane):
                capacity.take(lane)
    assert capacity.free_workers > 0
    assert not capacity.waits_for(Lane(99, True, 0))


def test_a_limit_counts_all_runs_of_a_project():
    capacity = Capacity(workers=9, connections=9, project_most=3)
    capacity.take(A)
    assert fill(capacity, A_CALLS) == 2
    assert capacity.waits_for(A) is Wait.PROJECT_RUNS
    assert not capacity.waits_for(B)
    capacity.take_permit(A, -1)
    assert not capacity.waits_for(A)


def test_projects_with_the_fewest_runs_begin_then_those_that_wait_longest():
    capacity = Capacity(workers=9, connections=9)
    capacity.take(A)
    queues = [(1, 0, iter("abc")), (2, 7, iter("x")), (3, 5, iter("yz")), (4, 1, iter(""))]
    assert "".join(round_robin([ProjectQueue(*queue) for queue in queues], capacity)) == "yxazbc"
