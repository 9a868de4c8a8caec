"""Commands of the control bus, without its sockets."""

import asyncio
import json
from types import SimpleNamespace

import pytest

from everbell.bus.commands import Commands


@pytest.fixture
def ask(memory_world):
    """Send a message and return the answer."""

    async def send(message, *, is_local=True):
        written = []
        client = SimpleNamespace(
            write=written.append, address="127.0.0.1", login={}, errors=0, ended=asyncio.Event()
        )
        commands = Commands(memory_world.app, memory_world.services, is_local=is_local)
        await commands.answer(json.dumps(message).encode(), client)
        return b"".join(written).decode()

    return send


def keiji(command, job):
    return {"cmd": command, "taskID": job["uuid"].upper()}


async def test_messages_of_keiji_are_refused_if_other_machines_reach_the_bus(memory_world, ask):
    job = await memory_world.job()
    answer = await ask(keiji("delete", job), is_local=False)
    assert answer == "ERROR: this command needs a credential"
    assert (await memory_world.local.get(f"/jobs/{job['id']}")).status == 200


async def test_a_client_that_only_sends_garbage_is_disconnected(memory_world):
    client = SimpleNamespace(write=lambda _: None, address="127.0.0.1", login={}, errors=0)
    commands = Commands(memory_world.app, memory_world.services, is_local=True)
    for line in (b"\n", b"[]\n", b"{}\n"):
        client.errors = 0
        assert [await commands.answer(line, client) for _ in range(100)] == [True] * 99 + [False]
    assert memory_world.clock.naps == 300, "other tasks run between the lines"


async def test_delete_removes_the_program_that_keiji_built_and_its_logs(
    memory_world, ask, tmp_path, monkeypatch
):
    monkeypatch.setenv("HOME", str(tmp_path))
    built = tmp_path / ".keiji" / "exec" / "tasks"
    built.mkdir(parents=True)
    logs = tmp_path / ".keiji" / "logs" / "tasks" / "a"
    logs.mkdir(parents=True)
    for name in ("a.log", "a.log.20240810120000"):
        (logs / name).touch()
    for name in ("a.bin", "a_run.bin", "b.bin", "tool"):
        (built / name).touch()
    for program in (built / "a.bin", built / "tool", built / ".." / "tasks" / "b.bin"):
        action = {"kind": "command", "argv": [str(program), "--run"]}
        job = await memory_world.job(name=program.name, action=action)
        assert await ask(keiji("delete", job)) == "OK"
    assert {file.name for file in built.iterdir()} == {"b.bin", "tool"}
    assert list(logs.iterdir()) == []


async def test_the_audit_log_shows_that_a_command_came_from_the_bus(memory_world, ask):
    assert await ask(keiji("disable", await memory_world.job())) == "OK"
    (last, *_) = (await memory_world.local.get("/audit")).data
    assert last["what"] == "job.disable"
    assert last["request_id"].startswith("bus_")


async def test_a_refused_delete_leaves_the_job_enabled(memory_world, ask):
    job = await memory_world.job()
    made = (await memory_world.local.post("/credentials", {"scopes": ["read", "write"]})).data
    login = {name: made[name] for name in ("api_key", "api_secret")}
    answer = await ask({"cmd": "delete", "job": job["name"], **login})
    assert "lacks the scope 'run'" in answer
    assert (await memory_world.local.get(f"/jobs/{job['id']}")).data["enabled"]


async def test_null_is_neither_an_idempotency_key_nor_a_name(memory_world, ask):
    await memory_world.job(name="None")
    made = (await memory_world.local.post("/credentials", {"scopes": ["run"]})).data
    login = {name: made[name] for name in ("api_key", "api_secret")}
    for _ in range(2):
        await ask({"cmd": "run", "job": "None", "idempotency_key": None, **login})
    assert len((await memory_world.local.get("/runs")).data) == 2
    assert "doesn't name a job" in await ask({"cmd": "run", "job": None, **login})


async def test_null_is_not_a_credential(memory_world, ask):
    await memory_world.job()
    command = {"cmd": "status", "job": "nightly", "api_key": None, "api_secret": None}
    assert "no credential yet" in await ask(command)
