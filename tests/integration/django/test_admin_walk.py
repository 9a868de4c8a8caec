"""Every page and form of the jobs in Django's admin keeps the rules of `support.walk.walker`."""

import asyncio
import re

import pytest

from support.effort import deep_except
from support.shop import shop_in
from support.walk.django_admin import DjangoAdmin, PostgresDatabase, SqliteFiles, routes
from support.walk.django_seed import seed
from support.walk.walker import Walk

pytestmark = [pytest.mark.system, pytest.mark.timeout(1200)]
UNREACHABLE = {
    "add/",  # jobs are added in the code
    "{object_id}/",  # Django's redirect for old bookmarks
}
COMMAND_WITH_BUTTON = re.compile(
    r"everbell (hold release|job (run|hold|enable|disable|resolve)|failed retry)[ `]"
)


@pytest.fixture
def shop(tmp_path):
    with shop_in(tmp_path):
        yield tmp_path


@pytest.fixture
def on_sqlite(shop):
    return SqliteFiles(shop), 2


@pytest.fixture
def on_postgres(shop, postgres_server):
    return PostgresDatabase(postgres_server), 1  # each request opens new connections


def walk_as(databases, examples, permission=None):
    """Walk a seeded admin as a staff user with one permission, or as a superuser."""
    from django.contrib.auth.models import Permission, User

    with DjangoAdmin(databases).running() as site:
        seed(site)
        user = User.objects.create(username="walker", is_staff=True, is_superuser=not permission)
        user.user_permissions.set(Permission.objects.filter(codename=permission))
        site.keep(user)
        walked = Walk(site, examples)
        asyncio.run(walked.run())
    return walked


def faults_of(walked):
    faults = [f"rule {rule}: {it}" for rule, found in walked.faults.items() for it in found]
    for text, url in walked.site.texts.items():
        for found in COMMAND_WITH_BUTTON.finditer(text):
            around = text[max(0, found.start() - 90) : found.end() + 40]
            faults.append(f"{walked.site.route_of(url)} names a command, not its button: {around}")
    return "\n".join(dict.fromkeys(faults))


@pytest.mark.parametrize("database", deep_except(["on_sqlite"], among=["on_sqlite", "on_postgres"]))
def test_a_superuser_reaches_each_route_and_meets_no_fault(request, database):
    walked = walk_as(*request.getfixturevalue(database))

    unreached = routes() - UNREACHABLE - walked.opened - walked.acted
    assert faults_of(walked) == ""
    assert unreached == set()


@pytest.mark.parametrize("database", ["on_sqlite", "on_postgres"])
def test_a_viewer_is_offered_only_what_works(request, database):
    walked = walk_as(*request.getfixturevalue(database), permission="view_job")

    assert faults_of(walked) == ""
    assert {"{object_id}/change/", "runs/", "waiting/"} <= walked.opened
    assert walked.acted == {"admin/logout/"}
