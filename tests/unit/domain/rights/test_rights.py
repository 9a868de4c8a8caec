"""The rights that it takes to control a job: ORDINARY < EXEC < ANY_USER.

A job passes its output along *links* (`then`) to its *followers*, so it also takes their rights.
A link can have a *limit* (`then_rights`): the rights of its author, beyond which no follower
starts. The random tests compare the product's search with `rights_by_every_path`, a slow reference.
"""

import random

import pytest
from msgspec.structs import replace

from everbell.domain.jobs.actions import CommandAction, ContainerAction, HttpAction
from everbell.domain.jobs.policies import Then
from everbell.domain.rights import rights
from everbell.domain.rights.levels import SCOPES, Rights
from support.contracts import making
from support.effort import EFFORT

ORDINARY, EXEC, ANY_USER = Rights
ACTIONS_AND_RIGHTS = [
    (HttpAction(url="http://example.com"), ORDINARY),
    (CommandAction(argv=("id",)), EXEC),
    (CommandAction(argv=("id",), user="root"), ANY_USER),
    (ContainerAction(container="db"), ANY_USER),
]
NAMES = "abcde"


def random_jobs(rng):
    """Return linked jobs by name, and the rights that each takes for its own action and check."""
    jobs, own = {}, {}
    for name in NAMES:
        drawn = rng.choices(ACTIONS_AND_RIGHTS, weights=[9, 2, 1, 1], k=2)
        (action, action_rights), (check, check_rights) = drawn
        if rng.random() >= 0.3:
            check, check_rights = None, ORDINARY
        followers = rng.sample(NAMES, rng.choice([0, 1, 1, 2, 3]))
        links = tuple(Then(job=follower) for follower in followers)
        limits = {follower: rng.choice([*Rights]) for follower in followers if rng.random() < 0.6}
        job = making.definition(name, then=links, then_rights=limits)
        jobs[name] = replace(job, action=action, check=check)
        own[name] = max(action_rights, check_rights)
    for name in NAMES[1:]:
        if rng.random() < 0.15:
            jobs[name] = None  # missing: there is no such job yet
        elif rng.random() < 0.05:
            del jobs[name]  # unknown: the caller hasn't looked it up
    return jobs, own


def rights_by_every_path(jobs, own, name, *, counts_missing=True, visited=()):
    """Return the most of a job's own rights and its followers', each cut to its link's limit."""
    job, visited = jobs[name], (*visited, name)
    needed = own[name]
    for follower in (link.job for link in job.then if link.job not in visited):
        if follower not in jobs:
            taken = ANY_USER  # an unknown job could be anything
        elif jobs[follower] is not None:
            taken = rights_by_every_path(
                jobs, own, follower, counts_missing=counts_missing, visited=visited
            )
        elif counts_missing and follower in job.then_rights:
            taken = EXEC  # the link's author may yet create a command with that name
        else:
            taken = ORDINARY
        limit = job.then_rights.get(follower, ANY_USER)
        needed = max(needed, min(taken, limit))
    return needed


def test_a_job_takes_the_most_that_any_path_from_it_allows():
    rng = random.Random(1)
    for _ in range(1000 * EFFORT):
        jobs, own = random_jobs(rng)
        job = jobs["a"]

        with_missing = rights_by_every_path(jobs, own, "a")
        without_missing = rights_by_every_path(jobs, own, "a", counts_missing=False)

        assert rights.own_rights(job) == own["a"]
        assert rights.rights_for(job, jobs) == with_missing
        assert rights.rights_for(job, jobs, counts_missing=False) == without_missing


@pytest.mark.parametrize("author", [ORDINARY, EXEC])
def test_each_link_is_limited_to_its_authors_rights_and_a_lower_limit_stays(author):
    rng = random.Random(2)
    for _ in range(300 * EFFORT):
        jobs, _ = random_jobs(rng)
        job = jobs["a"]

        limits = rights.recorded_rights(job, author, jobs)

        lower_limits = {name: limit for name, limit in job.then_rights.items() if limit < author}
        each_at_author = {link.job: author for link in job.then}
        assert limits == each_at_author | lower_limits


def test_an_administrator_is_only_recorded_for_a_follower_that_takes_more_than_the_job():
    rng = random.Random(2)
    for _ in range(300 * EFFORT):
        jobs, own = random_jobs(rng)
        job = jobs["a"]

        limits = rights.recorded_rights(job, ANY_USER, jobs)

        new_limits = {}
        for name in (link.job for link in job.then):
            # A missing or unknown follower counts as a command.
            taken = EXEC if jobs.get(name) is None else rights_by_every_path(jobs, own, name)
            if taken > own["a"]:
                new_limits[name] = ANY_USER
        assert limits == new_limits | job.then_rights  # an existing limit is never raised


def scopes_included_in(held, *, bound):
    """`bound` says whether the credential is for one project only."""
    return {scope for scope in SCOPES if rights.has_scope([held], scope, bound=bound)}


@pytest.mark.parametrize("held", [scope for scope in SCOPES if scope != "admin"])
def test_a_scope_other_than_admin_includes_only_itself(held):
    assert scopes_included_in(held, bound=False) == {held}
    assert scopes_included_in(held, bound=True) == {held}


def test_admin_includes_each_scope_but_not_exec_for_one_project():
    assert scopes_included_in("admin", bound=False) == {"read", "run", "write", "exec", "admin"}
    assert scopes_included_in("admin", bound=True) == {"read", "run", "write", "admin"}


@pytest.mark.parametrize(
    ("scope", "for_all_projects", "for_one_project"),
    [("write", ORDINARY, ORDINARY), ("exec", ANY_USER, EXEC), ("admin", ANY_USER, ORDINARY)],
)
def test_the_rights_of_a_scope_depend_on_its_projects(scope, for_all_projects, for_one_project):
    assert rights.rights_of([scope], bound=False) == for_all_projects
    assert rights.rights_of([scope], bound=True) == for_one_project


JOB = making.definition()
FIELDS = set(JOB.__struct_fields__)


def fields_for_which(rule):
    """Return the fields for which `rule(old, new)` is true when only that field changes."""
    return {field for field in FIELDS if rule(JOB, replace(JOB, **{field: "another"}))}


def test_a_field_reaches_followers_unless_it_is_listed():
    reaching = fields_for_which(rights.reaches_followers)

    assert FIELDS - reaching == rights.NOT_PASSED_ON
    assert reaching >= {"name", "needs", "expect"}


def test_five_fields_decide_a_jobs_output_and_each_of_them_reaches_followers():
    deciding = fields_for_which(rights.changes_output)

    assert deciding == {"action", "check", "data", "then", "owner"}
    assert deciding < fields_for_which(rights.reaches_followers)


def test_creating_a_job_decides_its_output():
    assert rights.changes_output(old=None, new=JOB)
