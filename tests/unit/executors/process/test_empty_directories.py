"""A run is told to set `--cwd` only if its empty directory can have caused the error."""

import shlex
from unittest.mock import Mock, call

from everbell.domain.jobs.actions import CommandAction
from everbell.executors.process.empty_directories import HINT, EmptyDirectories


async def is_advised(line, error):
    directories = EmptyDirectories()
    output = Mock()
    action = CommandAction(argv=tuple(shlex.split(line)))
    async with directories.use(action, output, is_reusable=False) as (_, sink):
        sink.write("err", f"{error}: Cannot open: Permission denied\n".encode())
    return call("err", HINT) in output.write.call_args_list


async def test_an_unreadable_file_of_another_directory_gets_no_advice():
    assert not await is_advised("tar czf /backup/a.tgz /srv", "tar: /srv/private")


async def test_a_relative_output_gets_the_advice():
    assert await is_advised("tar czf a.tgz /srv", "tar (child): a.tgz")
