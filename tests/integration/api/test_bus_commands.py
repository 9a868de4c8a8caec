"""Commands of the control bus, without its sockets.

The bus takes one JSON message per line, in two protocols: Everbell's own, which names a `job` and
needs a credential, and that of the scheduler keiji, which names a `taskID` and has no credential.
"""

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
    """Return a message in keiji's protocol."""
    return {"cmd": command, "taskID": job["uuid"].upper()}


async def new_login(world, *scopes):
    credential = (await world.local.post("/credentials", {"scopes": scopes})).data
    return {"api_key": credential["api_key"], "api_secret": credential["api_secret"]}


def create_files(directory, *names):
    directory.mkdir(parents=True)
    for name in names:
        (directory / name).touch()


async def test_messages_of_keiji_are_refused_if_other_machines_reach_the_bus(memory_world, ask):
    job = await memory_world.job()

    answer = await ask(keiji("delete", job), is_local=False)

    assert answer == "ERROR: this command needs a credential"
    assert (await memory_world.local.get(f"/jobs/{job['id']}")).status == 200


@pytest.mark.parametrize("garbage", [b"\n", b"[]\n", b"{}\n"])
async def test_a_client_is_disconnected_at_its_100th_error_in_a_row(memory_world, garbage):
    client = SimpleNamespace(write=lambda _: None, address="127.0.0.1", login={}, errors=0)
    commands = Commands(memory_world.app, memory_world.services, is_local=True)

    for number in range(1, 100):
        stays_connected = await commands.answer(garbage, client)
        assert stays_connected is True, f"after line {number}"
    stays_connected = await commands.answer(garbage, client)

    assert stays_connected is False
    assert memory_world.clock.naps == 100, "one sleep for each line lets other tasks run"


async def test_delete_removes_the_program_that_keiji_built_and_its_logs(
    memory_world, ask, tmp_path, monkeypatch
):
    monkeypatch.setenv("HOME", str(tmp_path))
    programs = tmp_path / ".keiji/exec/tasks"
    logs_of_a = tmp_path / ".keiji/logs/tasks/a"
    create_files(logs_of_a, "a.log", "a.log.20240810120000")
    create_files(programs, "a.bin", "a_run.bin", "b.bin", "tool")

    for program in (
        programs / "a.bin",  # keiji built this for the task `a`, together with a_run.bin
        programs / "tool",  # not keiji's, because it doesn't end in .bin
        programs / ".." / "tasks" / "b.bin",  # not keiji's, because the path has a detour
    ):
        action = {"kind": "command", "argv": [str(program), "--run"]}
        job = await memory_world.job(name=program.name, action=action)
        assert await ask(keiji("delete", job)) == "OK"

    remaining_programs = {file.name for file in programs.iterdir()}
    assert remaining_programs == {"b.bin", "tool"}
    assert list(logs_of_a.iterdir()) == []


async def test_the_audit_log_shows_that_a_command_came_from_the_bus(memory_world, ask):
    job = await memory_world.job()

    assert await ask(keiji("disable", job)) == "OK"

    newest, *_ = (await memory_world.local.get("/audit")).data
    assert newest["what"] == "job.disable"
    assert newest["request_id"].startswith("bus_")


async def test_a_refused_delete_leaves_the_job_enabled(memory_world, ask):
    job = await memory_world.job()
    login = await new_login(memory_world, "read", "write")

    answer = await ask({"cmd": "delete", "job": job["name"], **login})

    assert "lacks the scope 'run'" in answer
    assert (await memory_world.local.get(f"/jobs/{job['id']}")).data["enabled"]


async def test_null_is_not_an_idempotency_key(memory_world, ask):
    await memory_world.job(name="None")
    login = await new_login(memory_world, "run")

    for _ in range(2):
        await ask({"cmd": "run", "job": "None", "idempotency_key": None, **login})

    runs = (await memory_world.local.get("/runs")).data
    assert len(runs) == 2


async def test_null_does_not_name_the_job_called_none(memory_world, ask):
    await memory_world.job(name="None")
    login = await new_login(memory_world, "run")

    assert "doesn't name a job" in await ask({"cmd": "run", "job": None, **login})


async def test_null_is_not_a_credential(memory_world, ask):
    await memory_world.job()
    command = {"cmd": "status", "job": "nightly", "api_key": None, "api_secret": None}

    assert "no credential yet" in await ask(command)
