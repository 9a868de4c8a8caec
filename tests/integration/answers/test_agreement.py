"""Every interface gives the true answers about a job.

`support/answers/situations.py` has the jobs and their answers. They are built once, in one
installation on a simulated clock. The `*_readers.py` beside it turn each interface's output into
answers. To cover a new state, add a situation; to cover a new interface, add a reader.
"""

from typing import get_args

import pytest

from everbell.domain.health.facts import Code
from everbell.domain.jobs.starts import Obstacle, StartKind
from support.answers import (  # noqa: F401  (importing them adds their readers)
    command_readers,
    django_readers,
    program_readers,
)
from support.answers.dashboard_readers import counts_of, open_tab, rows_of
from support.answers.installation import AllInterfaces
from support.answers.reading import READERS
from support.answers.situations import SITUATIONS
from support.answers.story import JobPast
from support.answers.week import NOW

pytestmark = pytest.mark.first_case_is_basic

TRUTHS = [situation.truth for situation in SITUATIONS.values()]
TABS = ["all", "failing", "running", "held", "parked", "disabled"]


@pytest.fixture(scope="module")
def installation(tmp_path_factory):
    with AllInterfaces(tmp_path_factory.mktemp("answers")) as opened:
        for name, situation in SITUATIONS.items():
            situation.build(JobPast(opened, name))
        opened.set_clock(NOW)
        yield opened


def wrong_answers(answers_by_job):
    """Return a line for each answer that differs from the truth."""
    lines = []
    for name, situation in SITUATIONS.items():
        for question, answer in answers_by_job[name].items():
            true_answer = getattr(situation.truth, question)
            if answer != true_answer:
                lines.append(f"{name}: {question} is {true_answer!r}, not {answer!r}")
    return lines


@pytest.mark.parametrize("interface", READERS)
def test_an_interface_gives_true_answers(installation, interface):
    answers_by_job = dict(READERS[interface](installation))

    wrong = wrong_answers(answers_by_job)

    assert wrong == [], "\n".join(wrong)


@pytest.mark.parametrize("tab", TABS)
def test_a_tab_of_the_dashboard_lists_as_many_jobs_as_it_counts(installation, tab):
    counted = counts_of(open_tab(installation, "all"))[tab]

    listed = rows_of(open_tab(installation, tab))

    assert len(listed) == counted


def test_the_tabs_count_the_same_whichever_is_open(installation):
    beside_all = counts_of(open_tab(installation, "all"))

    beside_failing = counts_of(open_tab(installation, "failing"))

    assert beside_failing == beside_all


def test_the_page_of_a_failed_job_also_names_its_waiting_run(installation):
    job = installation.client.jobs.get("waits-after-failure")

    page = installation.server.open(f"jobs/{job.id}")

    assert "A newer run is waiting" in page.html


def words_of(literal):
    """Return the values of a ``Literal``, or of a union of them."""
    if isinstance(literal, str):
        return {literal}
    return set().union(*map(words_of, get_args(literal)))


def test_each_health_code_has_a_situation():
    covered = {truth.problem for truth in TRUTHS}

    assert covered == words_of(Code) | {""}


def test_each_kind_of_next_start_has_a_situation():
    covered = {truth.next_kind for truth in TRUTHS}

    assert covered == words_of(StartKind)


def test_each_obstacle_has_a_situation():
    covered = {truth.obstacle for truth in TRUTHS}

    # Most readers take their answers from lists, which leave a retired job out.
    assert covered == words_of(Obstacle) - {"retired"}


@pytest.mark.parametrize("name", [name for name in SITUATIONS if SITUATIONS[name].truth.cause])
def test_a_stall_names_its_true_cause(installation, name):
    status = installation.client.jobs.get(name, include=["status"]).status

    assert SITUATIONS[name].truth.cause in status.cause
