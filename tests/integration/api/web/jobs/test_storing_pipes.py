"""The form chooses the shell of a line, so a pipe that stores data gets a visible `pipefail`."""

import subprocess

import pytest

BROKEN_DUMP = "false | gzip > /dev/null"


async def stored_commands(world):
    return [job["action"]["argv"] for job in (await world.local.get("/jobs")).data]


async def test_a_new_job_fails_with_its_dump_and_shows_why(world, admin):
    await admin.open("jobs/new")

    page = await admin.press("Create job", name="dump", argv=BROKEN_DUMP)

    [command] = await stored_commands(world)
    assert subprocess.run(command, check=False).returncode == 1
    assert "bash -o pipefail -c" in page.text


async def test_a_pipe_that_an_edit_adds_fails_with_its_dump(world, admin):
    await admin.open("jobs/new")
    await admin.press("Create job", name="dump", argv="true")
    await admin.open("jobs/dump/edit")

    await admin.press("Save", argv=BROKEN_DUMP)

    [command] = await stored_commands(world)
    assert subprocess.run(command, check=False).returncode == 1


async def test_another_pipe_keeps_sh(world, admin):
    await admin.open("jobs/new")

    await admin.press("Create job", name="top", argv="sort /etc/passwd | head")

    assert await stored_commands(world) == [["/bin/sh", "-c", "sort /etc/passwd | head"]]


@pytest.mark.parametrize(
    "fields",
    [
        pytest.param({"argv": f"{BROKEN_DUMP}; true"}, id="pipefail isn't enough"),
        pytest.param({"argv": f"/bin/sh -c '{BROKEN_DUMP}'"}, id="the person chose the shell"),
        pytest.param({"argv": BROKEN_DUMP, "run_on": "host=alpine"}, id="bash may be missing"),
    ],
)
async def test_otherwise_the_form_refuses_and_shows_the_command(world, admin, fields):
    await admin.open("jobs/new")

    page = await admin.press("Create and run now", name="dump", **fields)

    assert await stored_commands(world) == []
    assert "bash -o pipefail -c" in page.text


async def test_a_mirror_of_an_unnamed_directory_is_refused(world, admin):
    await admin.open("jobs/new")

    page = await admin.press("Create and run now", name="copy", argv="cp -r . /srv/mirror")

    assert await stored_commands(world) == []
    assert "names no directory" in page.text
