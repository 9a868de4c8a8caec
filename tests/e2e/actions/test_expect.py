"""`expect` with real programs, on a node and on an agent."""

import subprocess
import threading
from contextlib import closing
from http.server import BaseHTTPRequestHandler, HTTPServer
from itertools import count

import pytest

from support.processes.agents import AgentProcess, as_admin
from support.processes.nodes import NodeProcess, until
from support.servers.postgres_server import programs

pytestmark = [pytest.mark.timeout(240), pytest.mark.xdist_group("expect")]
NUMBERS = count()


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    directory = tmp_path_factory.mktemp("expect")
    with closing(as_admin(NodeProcess(directory / "node"))) as made:
        made.start()
        made.call("PUT", "/secrets/PW", {"value": "hunter2-hunter2"})
        with closing(AgentProcess(made, directory / "web1")) as agent:
            agent.start()
            yield made


def ended(node, job):
    return until(
        lambda: next((it for it in node.runs(f"&job={job['id']}") if it["finished_at"]), None),
        30,
        "the run has ended",
    )


def run_action(node, action, expect, **fields):
    body = {"name": f"job-{next(NUMBERS)}", "action": action, "expect": expect, **fields}
    job = node.make("/jobs", body)
    if "schedule" not in fields:
        node.make(f"/jobs/{job['id']}/runs", {})
    return ended(node, job)


@pytest.fixture(params=["", "host=web1"], ids=["node", "agent"])
def run(request, node, tmp_path):
    def run_script(text, expect, **fields):
        action = {"kind": "script", "text": text, "cwd": str(tmp_path)}
        action["env"] = fields.pop("env", {})
        found = run_action(node, action, expect, run_on=request.param, **fields)
        assert found["node"].startswith("a") or not request.param
        return found

    return run_script


def verdict(run):
    return run["state"], run["reason"], run["code"], run["error"]


def test_a_dump_that_fails_inside_a_pipe(run, postgres_server):
    def dump(database):
        url = postgres_server.url(database)
        return f"{programs()}/pg_dump {url} | gzip > d.gz; gunzip < d.gz | tail -n 9"

    texts = {"text": ["dump complete"], "no_text": ["error:"]}
    *failure, error = verdict(run(dump("shop"), texts | {"min_duration": "2m"}))
    assert failure == ["failed", "expect", 0]
    assert error.startswith("exit code 0, but it took ")
    assert error.endswith(
        " s, less than 2 min; the output lacks `dump complete`; the output contains `error:`"
    )
    assert run(dump("postgres"), texts | {"min_duration": 0.001})["state"] == "succeeded"


@pytest.mark.requires("rsync")
def test_a_listed_exit_code_is_success(run):
    assert verdict(run("rsync missing to", {"codes": [0, 24]})) == (
        "failed", "", 23, "exit code 23",
    )  # fmt: skip
    assert verdict(run("rsync missing to", {"codes": [0, 23]})) == ("succeeded", "", 23, "")


def test_all_output_counts(run):
    filler = "head -c 5000000 /dev/zero | tr '\\0' x"
    found = run(f"{filler}; printf ER; sleep 0.1; printf ROR; {filler}", {"no_text": ["ERROR"]})
    assert found["truncated"] is True
    assert found["reason"] == "expect"


def test_no_part_of_a_secret_is_found(run):
    script = 'echo "is $P"; printf hunter2; sleep 0.1; printf -- "-hunter2 done"'
    expect = {"text": ["is ", "done"], "no_text": ["hunt", "2-h"]}
    assert run(script, expect, env={"P": "${secret.PW}"})["state"] == "succeeded"


def test_the_output_of_the_check_does_not_count(run):
    check = {"kind": "command", "argv": ["printf", "ERROR done ${secret.PW}"]}
    planned = {"check": check, "schedule": "@every 1s", "repeat": False}
    found = run("true", {"text": ["done"], "no_text": ["ERROR"]}, **planned)
    assert found["output_bytes"]
    assert found["error"] == "exit code 0, but the output lacks `done`"


def test_a_broken_rule_is_not_retried_but_an_ordinary_failure_is(run, tmp_path):
    script = "echo $EVERBELL_ATTEMPT >> attempts; [ $EVERBELL_ATTEMPT != 1 ]"
    found = run(script, {"text": ["done"]}, retry={"max": 5, "delay": 0})
    assert found["reason"] == "expect"
    assert (tmp_path / "attempts").read_text() == "1\n2\n"


class Page(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(self.path[1:].encode())

    def log_message(self, *_):
        pass


def test_the_body_of_a_response_counts_but_not_its_status(node):
    with HTTPServer(("127.0.0.1", 0), Page) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        url = f"http://127.0.0.1:{server.server_port}"
        good, bad = (
            run_action(node, {"kind": "http", "method": "GET", "url": url + it}, {"text": ["OK"]})
            for it in ("/OK", "/maintenance")
        )
        server.shutdown()
    assert good["state"] == "succeeded"
    assert verdict(bad) == ("failed", "expect", 200, "status 200, but the output lacks `OK`")


@pytest.mark.parametrize(
    ("path", "body", "error"),
    [
        ("", "an ERROR", "the output contains `ERROR`"),
        ("/24", "an ERROR", "exit code 24, but the output contains `ERROR`"),
        ("/24", "fine", ""),
    ],
)
def test_the_body_and_the_code_of_a_ping_count(node, path, body, error):
    expect = {"codes": [0, 24], "no_text": ["ERROR"]}
    fields = {"name": f"job-{next(NUMBERS)}", "action": {"kind": "external"}, "expect": expect}
    job = node.make("/jobs", fields)
    subprocess.run(
        ["curl", "-fsS", "-o", "/dev/null", "-d", body, job["ping_url"] + path], check=True
    )
    found = ended(node, job)
    assert found["state"] == ("failed" if error else "succeeded")
    assert found["error"] == error
