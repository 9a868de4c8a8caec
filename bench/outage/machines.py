"""Extra writes when a service is down for two machines, which pass their retries to each other.

`suite.py` runs this.
"""

import copy
import time
from typing import Any

from bench.shared.destinations import callback
from bench.shared.installation import Installation
from support.processes.free_ports import free_port
from support.processes.web_servers import rows

CALLS = 300
RETRY = {"max": 6, "delay": 3, "multiplier": 1}
_UNFINISHED = "SELECT count(*) FROM everbell.runs WHERE finished_us IS NULL"
_UPDATES = "SELECT sum(n_tup_upd) FROM pg_stat_user_tables WHERE relname LIKE 'runs%'"


def row_updates(site: Installation, url: str, hosts: tuple[str, str]) -> dict[str, Any]:
    """Count the updates of runs until each callback has used all its attempts."""
    second = copy.copy(site)
    second.port = free_port()
    second.env = site.env | {"EVERBELL_SERVER_PORT": str(second.port)}
    second.env["EVERBELL_NODE_HOST"] = hosts[1]
    site.env["EVERBELL_NODE_HOST"] = hosts[0]
    with site.node(), second.node():
        site.request("/api/v1/jobs", callback("down", free_port(), overlap="allow", retry=RETRY))
        for _ in range(CALLS):
            site.request("/api/v1/jobs/down/runs", {})
        while rows(url, _UNFINISHED)[0][0]:
            time.sleep(1)
    time.sleep(1)  # a connection reports its counts when it ends
    return {"retries": CALLS * RETRY["max"], "row_updates": int(rows(url, _UPDATES)[0][0])}
