"""Jobs bound to machines: two real nodes that say that they are different machines."""

from collections.abc import Callable

import pytest

from support.processes.nodes import NodeProcess, until

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(240)]


def test_jobs_run_on_their_machines(
    new_node: Callable[..., NodeProcess], monkeypatch: pytest.MonkeyPatch
) -> None:
    web1 = new_node()
    web2 = web1.sibling()
    for host, one in (("web1", web1), ("web2", web2)):
        monkeypatch.setenv("EVERBELL_NODE_HOST", host)
        one.start()
    try:
        command = {"kind": "command", "argv": ["sh", "-c", "echo $EVERBELL_NODE"]}
        every = {"schedule": "@every 1s", "action": command}
        web1.make("/api/v1/jobs", {**every, "name": "one", "run_on": "host=web2"})
        web1.make("/api/v1/jobs", {**every, "name": "all", "run_on": "each"})

        def places() -> dict[str, set[str]]:
            nodes = web1.call("GET", "/api/v1/nodes")[1]["data"]
            hosts = {one["id"]: one["host"] for one in nodes}
            found: dict[str, set[str]] = {}
            for run in web1.runs():
                if run["state"] == "succeeded":
                    found.setdefault(run["job"], set()).add(hosts[run["node"]])
            return found

        wanted = {"one": {"web2"}, "all@web1": {"web1"}, "all@web2": {"web2"}}
        until(lambda: set(places()) == set(wanted), 15, "each job runs")
        assert places() == wanted
        # What a machine that is off would have run waits for it.
        web2.kill()
        until(lambda: len([it for it in web1.runs() if it["job"] == "all@web1"]) > 8, 20, "on web1")
        assert places() == wanted
        web2.start()
        runs = len([it for it in web1.runs() if it["job"] == "one"])
        until(lambda: len([it for it in web1.runs() if it["job"] == "one"]) > runs, 20, "on web2")
        assert places()["one"] == {"web2"}
    finally:
        web2.close()
