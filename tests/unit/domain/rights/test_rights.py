"""The rule of rights, compared with a search of every path through random chains."""

import random
from itertools import product

import pytest
from msgspec.structs import replace

from everbell.domain.job import CommandAction, ContainerAction, HttpAction, Rights, Then
from everbell.domain.records import SCOPES
from everbell.domain.rights import rights
from support.contracts import making
from support.effort import EFFORT

ORDINARY, EXEC, ANY_USER = Rights
TAKES = {
    "hook": (HttpAction(url="http://example.com"), ORDINARY),
    "command": (CommandAction(argv=("id",)), EXEC),
    "as root": (CommandAction(argv=("id",), user="root"), ANY_USER),
    "container": (ContainerAction(container="db"), ANY_USER),
}
NAMES = "abcde"


def random_jobs(rng):
    """Return jobs by name, and what each takes itself. Some are missing, and some weren't read."""
    jobs, own = {}, {}
    for name in NAMES:
        action, check = (TAKES[it] for it in rng.choices([*TAKES], [9, 2, 1, 1], k=2))
        check = check if rng.random() < 0.3 else (None, ORDINARY)
        then = rng.sample(NAMES, rng.choice([0, 1, 1, 2, 3]))
        recorded = {it: rng.choice([*Rights]) for it in then if rng.random() < 0.6}
        job = making.definition(name, then=tuple(Then(job=it) for it in then), then_rights=recorded)
        jobs[name], own[name] = (
            replace(job, action=action[0], check=check[0]),
            max(action[1], check[1]),
        )
    for name in NAMES[1:]:
        if rng.random() < 0.15:
            jobs[name] = None
        elif rng.random() < 0.05:
            del jobs[name]
    return jobs, own


def by_paths(jobs, own, name, counts_missing, allowed=ANY_USER, path=""):
    found = [min(allowed, own[name])]
    for follower in (it.job for it in jobs[name].then if it.job not in path + name):
        most = min(allowed, jobs[name].then_rights.get(follower, ANY_USER))
        if follower not in jobs:
            found.append(most)
        elif jobs[follower] is not None:
            found.append(by_paths(jobs, own, follower, counts_missing, most, path + name))
        elif counts_missing and follower in jobs[name].then_rights:
            found.append(min(most, EXEC))
    return max(found)


def test_a_job_takes_the_most_that_any_path_from_it_allows():
    rng = random.Random(1)
    for _ in range(1000 * EFFORT):
        jobs, own = random_jobs(rng)
        assert rights.own_rights(jobs["a"]) == own["a"]
        assert rights.rights_for(jobs["a"], jobs) == by_paths(jobs, own, "a", True)
        assert rights.rights_for(jobs["a"], jobs, counts_missing=False) == by_paths(
            jobs, own, "a", False
        )


@pytest.mark.parametrize("author", Rights)
def test_a_link_never_allows_more_than_its_author_and_an_administrators_is_rarely_stored(author):
    rng = random.Random(2)
    for _ in range(300 * EFFORT):
        jobs, own = random_jobs(rng)
        job, expected = jobs["a"], {}
        for name in (it.job for it in job.then):
            taken = EXEC if jobs.get(name) is None else by_paths(jobs, own, name, True)
            if author < ANY_USER or taken > own["a"] or name in job.then_rights:
                expected[name] = min(author, job.then_rights.get(name, ANY_USER))
        assert rights.recorded_rights(job, author, jobs) == expected


def test_admin_includes_each_scope_but_not_exec_for_one_project():
    for held, wanted, bound in product(SCOPES, SCOPES, (False, True)):
        is_included = held == "admin" and (wanted, bound) != ("exec", True)
        assert rights.has_scope([held], wanted, bound=bound) is (held == wanted or is_included)
    for held, unbound, bound in (
        ("write", ORDINARY, ORDINARY),
        ("exec", ANY_USER, EXEC),
        ("admin", ANY_USER, ORDINARY),
    ):
        assert [rights.rights_of([held], bound=it) for it in (False, True)] == [unbound, bound]


def test_a_field_reaches_followers_unless_it_is_listed():
    job = making.definition()
    changed = {it: replace(job, **{it: "another"}) for it in job.__struct_fields__}
    reaching = {name for name, it in changed.items() if rights.reaches_followers(job, it)}
    deciding = {name for name, it in changed.items() if rights.changes_output(job, it)}
    assert changed.keys() >= rights.NOT_PASSED_ON
    assert reaching == changed.keys() - rights.NOT_PASSED_ON >= {"name", "needs", "expect"}
    assert reaching > deciding == {"action", "check", "data", "then", "owner"}
    assert rights.changes_output(None, job)
