"""`doctor` on a real PostgreSQL: what is inside is looked into as in a file."""

import json
import os

import pytest

from everbell.domain.times import US
from everbell.stores.postgres import PostgresStore
from everbell.system import SystemClock
from support.callers import cli
from support.contracts import making

pytestmark = pytest.mark.timeout(120)


@pytest.fixture
def url(postgres_server):
    return postgres_server.url(postgres_server.new_database())


@pytest.fixture
def everbell(tmp_path, url):
    """Run the command line in a directory whose database is on the server."""

    def run(*words, **env):
        settings = {
            **os.environ,
            "EVERBELL_DATABASE_URL": url,
            "EVERBELL_SERVER_PORT": "0",
            "EVERBELL_DATABASE_CONNECTIONS": "2",
            **env,
        }
        return cli.everbell(tmp_path, settings, *words)

    done = run("init", ".")
    assert done.returncode == 0, done.stderr
    return run


def found(done):
    return [(one["level"], one["what"], one["found"]) for one in json.loads(done.stdout)["data"]]


async def test_a_good_server_has_nothing_bad_and_is_named_without_its_password(everbell, url):
    done = everbell("doctor", "--json")
    assert done.returncode == 0, done.stdout
    said = found(done)
    assert "bad" not in {level for level, _, _ in said}
    [server] = [text for _, what, text in said if what == "database"]
    assert server.startswith("PostgreSQL ")
    assert ("ok", "schema") in {(level, what) for level, what, _ in said}


async def test_jobs_runs_and_nodes_are_looked_into(everbell, url):
    now = SystemClock().now_us()
    store = await PostgresStore.open(url)
    try:
        _, _, never = await making.add_jobs(
            store,
            making.new_job("late", cursor=now - 3600 * US, schedule="@every 1s"),
            making.new_job("off", cursor=now - 3600 * US, schedule="@every 1s", run_on="host=off"),
            making.new_job("never", cursor=None, schedule="@at 2020-01-01T00:00:00Z"),
        )
        await store.add_hold(making.hold("job", never.id))
        await store.heartbeat(making.node("gone", lease=now - 5 * US))
    finally:
        await store.close()
    said = found(everbell("doctor", "--json"))
    jobs = " ".join(text for _, what, text in said if what == "jobs")
    assert "2 failing: late, off" in jobs
    assert "1 without a run in the past or the future: never" in jobs
    assert "1 on hold: never" in jobs
    assert any(what == "nodes" and "gone" in text for _, what, text in said)


@pytest.mark.parametrize(
    ("address", "said"),
    [
        ("postgresql://postgres:pw-word@127.0.0.1:1/x", "database.url"),
        ("{}_missing", "does not exist"),
    ],
)
async def test_a_server_that_can_not_be_used_is_bad(everbell, url, address, said):
    done = everbell("doctor", "--json", EVERBELL_DATABASE_URL=address.format(url))
    assert done.returncode == 1
    [bad] = [one for one in json.loads(done.stdout)["data"] if one["what"] == "database"]
    assert bad["level"] == "bad"
    assert said in bad["found"] + bad["hint"]
    assert "pw-word" not in done.stdout + done.stderr


def test_only_commands_that_set_up_a_server_make_the_tables(everbell, postgres_server):
    """A mistyped name leads to an empty database: that is an error, not a new server."""
    typo = {"EVERBELL_DATABASE_URL": postgres_server.url(postgres_server.new_database())}
    for words in (("project", "list"), ("start",), ("init",), ("create", "credential")):
        done = everbell(*words, **typo)
        assert done.returncode == 2, done.stdout
        assert "no Everbell database at" in done.stderr
        assert "everbell init --new" in done.stderr
    assert "if the new setting is a mistake" in everbell("doctor", **typo).stdout
    assert everbell("init", "--new", **typo).returncode == 0
    assert everbell("project", "list", **typo).returncode == 0


def test_a_table_with_the_wrong_owner_is_named_with_its_repair(everbell, postgres_server, url):
    name = url.rpartition("/")[2]
    postgres_server.sql("CREATE ROLE earlier_admin")
    postgres_server.sql("ALTER TABLE everbell.lingering OWNER TO earlier_admin", name)
    findings = json.loads(everbell("doctor", "--json").stdout)["data"]
    [finding] = [finding for finding in findings if finding["what"] == "tables"]
    assert "table lingering" in finding["found"]
    postgres_server.sql(finding["hint"].partition(": ")[2], name)
    assert "wrong owner" not in everbell("doctor").stdout
