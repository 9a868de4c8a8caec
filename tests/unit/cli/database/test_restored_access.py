"""A restore gives no access back. Each test asks the API or signs in, as the holder would."""

import asyncio
import json
import os
import sqlite3
from contextlib import closing
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from everbell.api.app import create_app
from everbell.bootstrap.standalone import open_services
from everbell.config.loader import load_settings
from everbell.config.secrets import require_secrets
from everbell.domain.errors import AuthenticationError
from everbell.domain.secrets.secrets import webhook_secret_text
from everbell.domain.secrets.signing import signing_secrets
from everbell.usecases.context import LOCAL
from everbell.usecases.rights import people
from everbell.web.app import routes
from support.callers.asgi import AsgiClient
from support.callers.visitor import Visitor

pytestmark = pytest.mark.slow
PASSWORD = "correct horse battery"
HOOK = {"kind": "http", "url": "http://127.0.0.1/hook"}
EXTERNAL = {"kind": "external"}


def with_services(operation):
    async def call():
        async with open_services(load_settings(None, os.environ), require_secrets(".")) as services:
            return await operation(services)

    return asyncio.run(call())


def request(method, target, body=None, **client):
    return with_services(
        lambda services: AsgiClient(create_app(services), **client).request(method, target, body)
    )


def change(method, target, body=None):
    answer = request(method, target, body, local=True)
    assert answer.status < 300, answer.text
    return answer.data if answer.text else None


def status_for(key, method="GET", body=None):
    headers = {"x-api-key": key["api_key"], "x-secret-key": key["api_secret"]}
    return request(method, "/jobs", body, headers=headers).status


def status_at(url):
    return request("POST", urlsplit(url).path).status


def new_key(*scopes):
    return change("POST", "/credentials", {"name": "ci", "scopes": scopes or ["read"]})


def invite(role="operator"):
    return with_services(lambda services: people.invite(services, LOCAL, "ann", role))


def set_password(password=PASSWORD):
    async def store(services):
        await people.set_password(
            services, LOCAL, await people.get(services, LOCAL, "ann"), password
        )

    with_services(store)


def signed_in(password=PASSWORD):
    """Return Ann's role; None = she can't sign in."""
    try:
        person = with_services(lambda services: people.authenticate(services, "ann", password))
    except AuthenticationError:
        return None
    return people.role_of(person)


def remove_and_purge_ann():
    with_services(lambda services: people.remove(services, LOCAL, "ann"))
    with_services(lambda services: services.store.purge_credentials(services.clock.now_us()))


def sql(statement):
    with closing(sqlite3.connect("everbell.db")) as db, db:
        db.execute(statement)


@pytest.fixture
def back_up(cli):
    def run(file="saved.db"):
        assert cli("backup", file) == 0, cli.err

    return run


@pytest.fixture
def restore(cli):
    def run(file="saved.db", *options):
        assert cli("restore", file, "--yes", *options) == 0, cli.err

    return run


def test_a_revoked_key_stays_revoked(back_up, restore):
    key = new_key()
    back_up()
    change("DELETE", f"/credentials/{key['id']}")
    restore()
    assert status_for(key) == 401


def test_an_untouched_key_still_works(back_up, restore):
    key = new_key()
    back_up()
    restore()
    assert status_for(key) == 200


def test_a_key_keeps_its_new_secret(back_up, restore):
    key = new_key()
    back_up()
    rotated = change("POST", f"/credentials/{key['id']}/rotate", {"grace": 0})
    restore()
    assert status_for(key) == 401
    assert status_for(rotated) == 200


def test_a_key_has_only_the_scopes_that_it_had_at_both_times(back_up, restore):
    key = new_key("read", "run")
    back_up()
    change("PATCH", f"/credentials/{key['id']}", {"scopes": ["read", "write"]})
    restore()
    assert status_for(key, "POST", {"name": "hook", "action": HOOK}) == 403
    assert change("GET", f"/credentials/{key['id']}")["scopes"] == ["read"]


def test_an_earlier_expiry_stays(back_up, restore):
    key = new_key()
    back_up()
    sql("UPDATE credentials SET expires_us = 1 WHERE name = 'ci'")
    restore()
    assert status_for(key) == 401


def test_a_removed_agent_stays_removed(back_up, restore):
    change("POST", "/agents", {"name": "web1"})
    back_up()
    change("DELETE", "/agents/web1")
    with_services(lambda services: services.store.purge_credentials(services.clock.now_us() + 1))
    restore()
    assert change("GET", "/agents") == []


def test_an_ended_session_stays_ended(back_up, restore):
    def app_of(services):
        return create_app(services, extra_routes=routes(services))

    visitor = with_services(lambda services: Visitor(app_of(services)).sign_in(services))
    back_up()
    [session] = change("GET", "/sessions")
    change("DELETE", f"/sessions/{session['id']}")
    restore()

    def open_jobs(services):
        visitor.client.app = app_of(services)
        return visitor.open("jobs")

    assert "sign-in" in with_services(open_jobs).url


def test_a_used_invitation_stays_used(back_up, restore):
    token = invite().path.partition("link=")[2]
    back_up()
    set_password()
    restore()
    with pytest.raises(AuthenticationError):
        with_services(lambda services: people.invited(services, token))


def test_a_new_password_stays(back_up, restore):
    invite()
    set_password()
    back_up()
    set_password("another long passphrase")
    restore()
    assert signed_in() is None
    assert signed_in("another long passphrase") == "operator"


@pytest.mark.parametrize(("role", "restored"), [("viewer", "viewer"), ("admin", "operator")])
def test_a_person_has_the_lower_role(back_up, restore, role, restored):
    invite("operator")
    set_password()
    back_up()
    with_services(lambda services: people.set_role(services, LOCAL, "ann", role))
    restore()
    assert signed_in() == restored


@pytest.mark.parametrize("has_audit_log", [True, False])
def test_a_removed_person_stays_removed(back_up, restore, has_audit_log):
    invite()
    set_password()
    back_up()
    remove_and_purge_ann()
    if not has_audit_log:
        sql("DELETE FROM audit")
    restore()
    assert signed_in() is None


def test_a_removal_outlasts_a_backup_from_before_the_invitation(back_up, restore):
    back_up("older.db")
    invite()
    set_password()
    back_up("newer.db")
    remove_and_purge_ann()
    restore("older.db")
    restore("older.db")
    restore("newer.db")
    assert signed_in() is None


def test_a_revocation_outlasts_a_backup_from_before_the_key(back_up, restore):
    back_up("older.db")
    key = new_key()
    back_up("newer.db")
    change("DELETE", f"/credentials/{key['id']}")
    restore("older.db")
    restore("newer.db")
    assert status_for(key) == 401


def test_a_person_of_a_newer_backup_is_not_taken_for_a_removed_one(back_up, restore):
    back_up("older.db")
    invite()
    set_password()
    back_up("newer.db")
    Path("everbell.db").write_text("damaged" * 1000)
    restore("older.db")
    restore("newer.db")
    assert signed_in() == "operator"


def test_a_newer_backup_keeps_its_newer_secret(back_up, restore):
    key = new_key()
    back_up("older.db")
    change("POST", f"/credentials/{key['id']}/rotate", {"grace": 0})
    back_up("newer.db")
    Path("everbell.db").write_text("damaged" * 1000)
    restore("older.db")
    restore("newer.db")
    assert status_for(key) == 401


def test_replaces_carries_revocations_to_another_directory(cli, back_up, tmp_path, monkeypatch):
    key = new_key()
    back_up()
    change("DELETE", f"/credentials/{key['id']}")
    previous = (tmp_path / "everbell.db").read_bytes()
    monkeypatch.setenv("EVERBELL_DATABASE_URL", "sqlite:///new.db")
    assert cli("restore", "saved.db", "--yes") == 0

    assert cli("restore", "--activate", "--replaces", "sqlite:///everbell.db") == 0, cli.err

    assert status_for(key) == 401
    assert (tmp_path / "everbell.db").read_bytes() == previous


@pytest.mark.parametrize(
    ("job", "edit", "field"),
    [
        ({"action": HOOK, "start_by_url": True}, {"start_url_number": 2}, "start_url"),
        ({"action": HOOK, "start_by_url": True}, {"start_by_url": False}, "start_url"),
        ({"action": EXTERNAL}, {"action": {"url_number": 2}}, "ping_url"),
        ({"action": EXTERNAL}, {"action": HOOK}, "ping_url"),
    ],
    ids=["replaced start", "removed start", "replaced ping", "removed ping"],
)
def test_a_revoked_url_stays_revoked(back_up, restore, job, edit, field):
    url = change("POST", "/jobs", {"name": "hook", **job})[field]
    assert status_at(url) < 300
    back_up()
    change("PATCH", "/jobs/1", edit)
    restore("saved.db", "--skip", "hook")
    assert status_at(url) == 404


def test_the_url_that_replaced_another_still_works(back_up, restore):
    change("POST", "/jobs", {"name": "hook", "action": HOOK, "start_by_url": True})
    back_up()
    url = change("PATCH", "/jobs/1", {"start_url_number": 2})["start_url"]
    restore()
    assert status_at(url) == 201


@pytest.mark.parametrize("earlier_edits", [0, 1, 2])
def test_a_later_url_is_none_that_the_job_has_had(back_up, restore, earlier_edits):
    change("POST", "/jobs", {"name": "hook", "action": HOOK})
    back_up()
    for number in range(earlier_edits):
        change("PATCH", "/jobs/1", {"description": str(number)})
    url = change("PATCH", "/jobs/1", {"start_by_url": True})["start_url"]
    change("PATCH", "/jobs/1", {"start_by_url": False})
    restore()

    change("PATCH", "/jobs/1", {"start_by_url": True})
    for _ in range(4):
        assert status_at(url) == 404
        number = change("GET", "/jobs/1")["start_url_number"]
        change("PATCH", "/jobs/1", {"start_url_number": number + 1})


def test_a_replaced_signing_secret_signs_only_during_its_grace(cli, back_up, restore):
    def rotate(grace):
        assert cli("project", "rotate-secret", "default", "--grace", grace, "--json") == 0
        return json.loads(cli.out)["data"]["webhook_secret"]

    async def secrets_in(services, hours):
        project = await services.store.get_project("default")
        salts = (await services.store.signing_salts() or {}).get(project.id)
        at_us = services.clock.now_us() + hours * 3_600_000_000
        secrets = signing_secrets(services.secret_key, project.uuid, salts, at_us)
        return [webhook_secret_text(secret) for secret in secrets if secret]

    back_up()
    second = rotate("0s")
    third = rotate("1h")
    restore()
    assert with_services(lambda services: secrets_in(services, 0)) == [third, second]
    assert with_services(lambda services: secrets_in(services, 2)) == [third]


@pytest.mark.parametrize(
    ("at_backup", "afterwards", "statuses"),
    [
        (["10.0.0.5"], [], [403, 403]),
        (["10.0.0.5"], ["10.0.0.5:80"], [201, 403]),
        (["10.0.0.5:80"], ["10.0.0.5"], [201, 403]),
    ],
)
def test_a_project_keeps_the_private_hosts_that_it_had_at_both_times(
    back_up, restore, at_backup, afterwards, statuses
):
    def status_of_job(port):
        action = {"kind": "http", "url": f"http://10.0.0.5:{port}/"}
        return status_for(key, "POST", {"name": f"job-{port}", "action": action})

    project_id = change("POST", "/projects", {"name": "shop"})["id"]
    hosts = f"/projects/{project_id}/hosts"
    change("PATCH", hosts, {"allow": at_backup})
    key = change("POST", "/credentials", {"project": "shop"})
    back_up()
    change("PATCH", hosts, {"remove": ["10.0.0.5"]})
    change("PATCH", hosts, {"allow": afterwards})
    restore()

    assert [status_of_job(80), status_of_job(81)] == statuses
