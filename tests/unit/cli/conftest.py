import logging
import shutil

import pytest

from everbell.cli.main import run
from support.callers.cli import everbell


class Cli:
    """The command line in this process: exit code and both streams."""

    def __init__(self, capsys):
        self.capsys = capsys
        self.out = self.err = ""

    def __call__(self, *args):
        code = run(list(args))
        self.out, self.err = self.capsys.readouterr()
        assert "Traceback" not in self.err
        return code


@pytest.fixture
def bare_cli(capsys, monkeypatch, tmp_path, cron_root):
    """The command line in an empty directory."""
    for name in ("SERVER", "API_KEY", "API_SECRET", "CONFIG", "PROJECT"):
        monkeypatch.delenv(f"EVERBELL_{name}", raising=False)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("everbell.executors.notify.mail.SENDMAIL", str(tmp_path / "sendmail"))
    # `start` sends all logging to the stderr of its test.
    monkeypatch.setattr(logging.getLogger(), "handlers", logging.getLogger().handlers[:])
    return Cli(capsys)


@pytest.fixture(scope="session")
def installation(tmp_path_factory):
    """What `everbell init` writes."""
    directory = tmp_path_factory.mktemp("installation")
    everbell(directory, {}, "init").check_returncode()
    return directory


@pytest.fixture
def cli(bare_cli, installation, tmp_path):
    """The command line in an initialized directory."""
    shutil.copytree(installation, tmp_path, dirs_exist_ok=True)
    return bare_cli
