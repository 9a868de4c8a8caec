"""No sequence of requests is a way around the scopes. ``support.random_requests`` has the rules."""

import pytest

from everbell.domain.job import Rights
from everbell.domain.jobs.kinds import KINDS
from support.effort import EFFORT
from support.engine_bench import virtually
from support.random_requests import ACTIONS, ROOT_KINDS, TENANT, Server


def test_every_kind_of_action_is_tried():
    assert {kind.name: kind.needs_exec for kind in KINDS} == {
        name: is_command for name, (is_command, _) in ACTIONS.items()
    }
    assert [kind.name for kind in KINDS if kind.rights == Rights.ANY_USER] == ROOT_KINDS


@pytest.mark.parametrize("seed", range(30 * EFFORT))
def test_a_user_without_exec_feeds_no_command_and_sees_nothing_hidden(seed):
    async def play():
        await Server(seed).play(80)

    virtually(play())


@pytest.mark.parametrize("seed", range(10 * EFFORT))
def test_a_user_of_one_project_feeds_no_container_and_sees_nothing_hidden(seed):
    async def play():
        await Server(seed, TENANT).play(80)

    virtually(play())
