"""A run is told to set `--cwd` only if its empty directory can have caused the error."""

import shlex
from unittest.mock import Mock, call

import pytest

from everbell.domain.jobs.actions import CommandAction
from everbell.executors.process.empty_directories import HINT, EmptyDirectories


async def is_advised(line, error):
    directories = EmptyDirectories()
    output = Mock()
    action = CommandAction(argv=tuple(shlex.split(line)))
    async with directories.use(action, output, is_reusable=False) as (_, sink):
        sink.write("err", f"{error}: Cannot open: Permission denied\n".encode())
    return call("err", HINT) in output.write.call_args_list


@pytest.mark.parametrize(
    "line", ["tar czf /backup/a.tgz -C /srv .", "sh -c 'cd /srv && tar czf /backup/a.tgz .'"]
)
async def test_an_unreadable_file_of_another_directory_gets_no_advice(line):
    assert not await is_advised(line, "tar: ./private")


@pytest.mark.parametrize("line", ["tar czf a.tgz -C /srv .", "tar -C /srv -czf a.tgz .", "backup"])
async def test_a_relative_output_gets_the_advice(line):
    assert await is_advised(line, "tar (child): a.tgz")
