"""Jobs with the tag @reboot run once for each boot of their machine.

A boot has an id and a time. A node notes the id of the last boot in a file in its directory.
The clock of `world` moves only when a test moves it. The machine has the label `host=web1`.
"""

import os

import pytest

from everbell.ports.store import RunFilter
from everbell.usecases.machines import boot

HOUR = 3_600_000_000
LABELS = ("host=web1",)
AT_BOOT = {"schedule": None, "tags": ["@reboot"]}


async def new_runs_at_start(world, directory, boot_id, booted_us):
    """Do what a node does when it starts, and return how many runs that adds."""
    before = await world.store.list_runs(RunFilter(), 100)
    await boot.start_jobs(world.services, LABELS, directory, boot.Boot(boot_id, booted_us))
    after = await world.store.list_runs(RunFilter(), 100)
    return len(after) - len(before)


async def test_a_job_runs_once_for_each_boot(world, tmp_path):
    await world.job(**AT_BOOT, run_on="host=web1")
    world.clock.us += 3 * HOUR
    booted_us = world.clock.us - 2 * HOUR
    assert await new_runs_at_start(world, tmp_path, "first", booted_us) == 1

    # The node restarts. The clock was set meanwhile, so the same boot has another time.
    assert await new_runs_at_start(world, tmp_path, "first", booted_us + 5) == 0

    # A second node starts on the machine, with its own directory.
    (tmp_path / "second node").mkdir()
    assert await new_runs_at_start(world, tmp_path / "second node", "first", booted_us) == 0

    # The machine boots again.
    assert await new_runs_at_start(world, tmp_path, "next", booted_us + HOUR) == 1


@pytest.mark.parametrize(
    "difference",
    [{"tags": []}, {"run_on": "host=db"}, {"enabled": False}, {"schedule": "@daily"}],
    ids=["no tag", "another machine", "disabled", "has a schedule"],
)
async def test_other_jobs_do_not_run(world, tmp_path, difference):
    await world.job(**(AT_BOOT | difference))
    world.clock.us += HOUR

    assert await new_runs_at_start(world, tmp_path, "first", world.clock.us) == 0


async def test_a_job_that_was_created_after_the_boot_does_not_run(world, tmp_path):
    await world.job(**AT_BOOT)

    assert await new_runs_at_start(world, tmp_path, "first", world.clock.us - HOUR) == 0


async def test_a_held_job_does_not_run(world, tmp_path):
    await world.job(**AT_BOOT)
    await world.local.post("/holds", {"scope": "all"})
    world.clock.us += HOUR

    assert await new_runs_at_start(world, tmp_path, "first", world.clock.us) == 0


def test_the_boot_is_unknown_without_the_kernels_files(tmp_path):
    assert boot.this_boot(proc=tmp_path) is None


def test_the_boot_is_read_from_the_kernel(tmp_path):
    (tmp_path / "sys/kernel/random").mkdir(parents=True)
    (tmp_path / "sys/kernel/random/boot_id").write_text("ab-cd\n")
    (tmp_path / "stat").write_text("cpu 1 2\nbtime 17\nprocesses 3\n")

    assert boot.this_boot(proc=tmp_path) == boot.Boot(id="ab-cd", at_us=17_000_000)


async def test_a_systemd_timer_with_a_schedule_also_runs_at_boot(world, tmp_path):
    action = {"kind": "http", "url": "http://example.com/hook"}
    job = {"name": "a", "schedule": "@every 24h", "tags": ["@reboot"], "action": action}
    applied = await world.local.post("/apply", {"jobs": [job], "owner": "systemd:web1"})
    assert applied.status == 200, applied.text
    world.clock.us += HOUR

    assert await new_runs_at_start(world, tmp_path, "first", world.clock.us) == 1


async def test_a_boot_of_a_container_that_1_1_recorded_is_not_repeated(world, tmp_path):
    """A container's boot has the id KERNEL_ID+START, but version 1.1 noted only KERNEL_ID.

    Such a note counts for a boot if the file was written after that boot.
    """
    await world.job(**AT_BOOT)
    booted_us = world.clock.us + HOUR
    noted_s = booted_us / 1e6 + 5
    boot_file = tmp_path / boot.FILE_NAME
    boot_file.write_text("kernel\n")
    os.utime(boot_file, (noted_s, noted_s))
    world.clock.us += 3 * HOUR

    runs_for_noted_boot = await new_runs_at_start(world, tmp_path, "kernel+1", booted_us)
    runs_for_later_boot = await new_runs_at_start(world, tmp_path, "kernel+2", booted_us + HOUR)

    assert runs_for_noted_boot == 0
    assert runs_for_later_boot == 1


async def test_a_job_runs_once_although_the_clock_is_behind_its_creation(world, tmp_path):
    await world.job(**AT_BOOT)

    # A machine without a clock battery boots with a time in the past.
    world.clock.us -= HOUR
    assert await new_runs_at_start(world, tmp_path, "first", world.clock.us - 5) == 1

    # Its clock is set, and the node restarts within the same boot.
    world.clock.us += 2 * HOUR
    assert await new_runs_at_start(world, tmp_path, "first", world.clock.us - 5) == 0
