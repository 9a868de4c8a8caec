"""If a directory that the node needs was deleted, the error of a run names that directory."""

import asyncio
import sys
import tempfile
from unittest.mock import Mock

from everbell.config.schema import Execution
from everbell.domain.jobs.actions import CommandAction
from everbell.domain.run import Run, RunKey
from everbell.executors.process import environment
from everbell.executors.process.commands import CommandExecutor
from everbell.executors.process.running import ProcessRunner, Spawn
from everbell.executors.python import isolated
from everbell.ports.executor import AttemptRequest

WORK = AttemptRequest(
    run=Run(RunKey(1, 1), 1, 1, "running", "manual"),
    job_uuid="job",
    job_name="job",
    project_uuid="project",
    project_name="project",
    action=CommandAction(argv=("true",)),
    data=None,
    timeout_s=10,
    webhook_secret="",
)


async def test_a_deleted_working_directory_of_the_node_is_named(tmp_path, monkeypatch):
    directory = tmp_path / "release"
    directory.mkdir()
    monkeypatch.chdir(directory)
    directory.rmdir()
    spawn = Spawn((sys.executable,), sys.executable, env={}, cwd=None, user=None, stdin=None)
    outcome = await ProcessRunner(1).run(spawn, WORK, asyncio.Event(), Mock())
    assert f"working directory {directory} was deleted" in outcome.error


async def test_a_deleted_temporary_directory_is_named(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "gone"))
    environment._process_directory.cache_clear()
    executor = CommandExecutor(Execution())
    outcome = await executor.run(WORK, asyncio.Event(), Mock())
    await executor.close()
    assert f"can't create a temporary file in {tmp_path / 'gone'}: " in outcome.error


async def test_a_subprocess_job_names_the_lack_of_a_temporary_directory(monkeypatch):
    monkeypatch.setattr(tempfile, "gettempdir", Mock(side_effect=FileNotFoundError))
    environment._process_directory.cache_clear()

    outcome = await isolated.run(
        Mock(), Mock(), Mock(), work=WORK, cancel=asyncio.Event(), sink=Mock()
    )

    assert "no writable temporary directory" in outcome.error
