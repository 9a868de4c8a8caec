"""Starts a real command the way a node does, to find out whether this installation can."""

import asyncio

from everbell.config.schema import Execution
from everbell.domain.jobs.actions import CommandAction
from everbell.domain.run import Outcome, Run, RunKey
from everbell.executors.output import BoundedSink
from everbell.executors.process.commands import CommandExecutor
from everbell.ports.executor import AttemptRequest

TIMEOUT_S = 20.0


async def try_command() -> Outcome:
    """Run ``sh -c :`` as the current user, and return its outcome.

    The configured users aren't tried: only the node may have the right to switch to them.
    """
    work = AttemptRequest(
        run=Run(key=RunKey(0, 0), project_id=0, version=0, state="running"),
        job_uuid="",
        job_name="doctor",
        project_uuid="",
        project_name="",
        action=CommandAction(argv=("/bin/sh", "-c", ":"), cwd="/"),
        data=None,
        timeout_s=TIMEOUT_S,
        webhook_secret=b"",
    )
    executor = CommandExecutor(Execution())
    try:
        return await executor.run(work, asyncio.Event(), BoundedSink(1024))
    finally:
        await executor.close()
