"""Commands that run until a test lets them end."""

from support.processes.nodes import until


def output_of(node, run):
    """Return what a run has printed so far."""
    return str(node.call("GET", f"/runs/{run}/output")[1] or "")


class Gate:
    """Creates jobs that wait for a file in ``place``, which they know as ``seen_as``."""

    def __init__(self, node, place, seen_as=None):
        self.node, self.place, self.seen_as = node, place, seen_as or place
        self.runs = {}
        self.names = []

    def start(self, name, before=":", after=":", **fields):
        """Create a job that is never repeated, and return its run once that is running."""
        wait = f"until [ -e {self.seen_as}/{name} ]; do sleep 0.2; done"
        argv = ["sh", "-c", f"{before}; echo begun; {wait}; {after}; echo ended"]
        job = {"name": name, "action": {"kind": "command", "argv": argv}}
        self.node.make("/jobs", {**job, "delivery": "at_most_once", **fields})
        self.names.append(name)
        if "schedule" not in fields:
            self.node.make(f"/jobs/{name}/runs", {})
        [run] = until(lambda: self.node.runs(f"&job={name}&state=running"), 20, f"{name} runs")
        until(lambda: output_of(self.node, run["id"]), 20, f"{name} has begun")
        self.runs[name] = run["id"]
        return run["id"]

    def open(self, name):
        """Let a job end, and return its run."""
        (self.place / name).touch()
        return self.ended(self.runs[name])

    def ended(self, run):
        """Wait for the end of a run, and return it."""

        def find():
            found = self.node.call("GET", f"/runs/{run}")[1]["data"]
            return found["state"] not in {"queued", "claimed", "running"} and found

        return until(find, 20, f"run {run} has ended")
