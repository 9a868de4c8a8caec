"""Follows "Run on a hosting platform" as such a platform would."""

import base64
import os
import re
import shlex
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from support.processes import program
from support.processes.nodes import NodeProcess, terminate_all, until

pytestmark = pytest.mark.timeout(240)

PAGE = Path(__file__).parents[3] / "docs/how-to/containers.md"
GUIDE = PAGE.read_text().partition("\n## Run on a hosting platform\n")[2].partition("\n## ")[0]
OBEYS_FILE_MODES = ("setpriv", "--bounding-set=-dac_override") if os.geteuid() == 0 else ()
"""Otherwise root could write to a read-only directory."""


class Container(NodeProcess):
    """A node that the guide's command starts in an empty, read-only directory."""

    def __init__(self, directory, variables):
        self._place(directory)
        self.home = directory / "app"
        self.home.mkdir(mode=0o555, parents=True)
        command = re.search(r"^exec everbell (.*)", GUIDE, re.MULTILINE)[1]
        command = command.replace("$PORT", str(self.port))
        command = re.sub(r"--host \S+", "--host 127.0.0.1", command)  # tests use only loopback
        env = {**os.environ, **variables, "HOME": str(self.home)}
        with (directory / "node.log").open("ab") as log:
            words = shlex.split(command)
            self.process = program.start(words, self.home, env, log, inside=OBEYS_FILE_MODES)


@pytest.fixture
def variables(postgres_server):
    """The guide's variables, for a database whose owner may open 20 connections."""
    name = postgres_server.new_database()
    postgres_server.sql(f"CREATE ROLE {name} LOGIN CONNECTION LIMIT 20")
    postgres_server.sql(f"ALTER DATABASE {name} OWNER TO {name}")
    values = {
        "EVERBELL_DATABASE_URL": postgres_server.url(name, role=name),
        "EVERBELL_SECRET_KEY": base64.b64encode(os.urandom(32)).decode(),
        "EVERBELL_SERVER_PUBLIC_URL": "https://cron.example.com",
        "EVERBELL_EXECUTION_SHUTDOWN_GRACE": "20",
        "EVERBELL_EXECUTION_PASS_ENV": re.search(r"PASS_ENV` to `(.*?)`", GUIDE)[1],
        "EVERBELL_DATABASE_CONNECTIONS": "3",
        "EVERBELL_ALERTS_REMIND_AT": "09:00",
    }
    assert set(values) == set(re.findall(r"EVERBELL_\w+", GUIDE))
    return values


def admin_headers(log):
    """Return the headers for the only key in a log."""
    [key] = re.findall(r"(?i)api.key\W+(eb_\S+)", log)
    [secret] = re.findall(r"(?i)api.secret[:= ]+(\S+)", log)
    return {"x-api-key": key, "x-secret-key": secret}


def test_a_rolling_deployment_loses_no_work(variables, tmp_path):
    with ExitStack() as stack:

        def deploy(name):
            container = stack.enter_context(closing(Container(tmp_path / name, variables)))
            until(container.ready, 30, f"{name} passes its health check")
            return container

        old = [deploy("old-1"), deploy("old-2")]
        headers = admin_headers(old[0].log() + old[1].log())
        old[0].headers = headers
        started = tmp_path / "started"
        text = f'touch {started}; [ "$EVERBELL_ATTEMPT" -gt 1 ] || exec sleep 600'
        old[0].make("/jobs", {"name": "long", "action": {"kind": "script", "text": text}})
        old[0].make("/jobs/long/runs", {})
        until(started.exists, 20, "the job runs")

        for number, container in enumerate(old, 1):
            new = deploy(f"new-{number}")
            # Three nodes leave connections for other programs.
            program.run(["job", "list"], new.home, os.environ | variables).check_returncode()
            terminate_all(container.process.pid)
            assert container.process.wait(120) == 0, container.log()

        new.headers = headers
        assert new.runs("&state=failed") == []
        [run] = until(lambda: new.runs("&state=succeeded"), 20, "the run is repeated")
        assert run["attempt"] > 1
        assert list(tmp_path.glob("*/app/*")) == []
