"""A chain, a shared limit and a check keep their promises when a real node is killed.

The three subjects share one kill, because recovering from it is slow. Each has a section below,
with its jobs and with what must be true in the end. Jobs write "start NAME" and "end NAME" to a
log file, which shows what has really run.
"""

import time

import pytest

from support.processes.nodes import until

pytestmark = pytest.mark.timeout(240)

FINAL = {"succeeded", "failed", "timed_out", "cancelled", "skipped", "missed", "lost"}
WORK = 'echo "start $1" >> "$0"; sleep "$2"; echo "end $1" >> "$0"'
SLEEPS_ONLY_IN_FIRST_ATTEMPT = WORK.replace("sleep", '[ "$EVERBELL_ATTEMPT" != 1 ] || sleep')


def create_job(node, name, log, *, lasts_s=0.1, script=WORK, **fields):
    action = {"kind": "command", "argv": ["sh", "-c", script, str(log), name, str(lasts_s)]}
    node.make("/api/v1/jobs", {"name": name, "action": action, **fields})


def lines_of(log):
    return log.read_text().splitlines() if log.exists() else []


def of_runs(node, job, field):
    """Return one field, such as the state, of each run of a job."""
    return [run[field] for run in node.runs(f"&job={job}")]


# --- the chain: extract, transform, load ----------------------------------------------------------


def create_chain(node, log):
    """The first attempt of `transform` takes a minute, so the kill interrupts it."""
    create_job(node, "load", log)
    slow_at_first = {"script": SLEEPS_ONLY_IN_FIRST_ATTEMPT, "lasts_s": 60}
    create_job(node, "transform", log, then=[{"job": "load"}], **slow_at_first)
    create_job(node, "extract", log, then=[{"job": "transform"}])


def assert_the_chain_repeated_only_the_interrupted_step(node, log):
    for job in ("extract", "transform", "load"):
        assert of_runs(node, job, "state") == ["succeeded"], job
    assert lines_of(log) == [
        "start extract", "end extract", "start transform", "start transform", "end transform",
        "start load", "end load",
    ]  # fmt: skip

    [transform] = node.runs("&job=transform")
    [load] = node.runs("&job=load")
    assert transform["attempt"] == 2
    assert load["trigger"] == "chain"
    assert load["reason"] == f"after {transform['id']} succeeded"


# --- the limit: two jobs that may not run at the same time ----------------------------------------


def create_jobs_that_share_a_limit(node, log):
    """Both are due every second. The limit `db` allows one run at a time."""
    for name in ("shared-0", "shared-1"):
        create_job(
            node, name, log, lasts_s=0.3, limits=["db"], schedule="@every 1s", overlap="queue"
        )


def most_at_once(lines):
    """Return the highest number of simultaneous runs. The line "killed" ends them all."""
    running = set()
    most = 0
    for line in lines:
        word, _, name = line.partition(" ")
        if word == "start":
            running.add(name)
        elif word == "end":
            running.discard(name)
        else:
            running.clear()
        most = max(most, len(running))
    return most


def assert_both_jobs_ran_but_never_together(log):
    lines = lines_of(log)
    ends = {line for line in lines if line.startswith("end")}
    assert most_at_once(lines) == 1
    assert ends == {"end shared-0", "end shared-1"}


# --- the check: a job that runs only if a file exists ---------------------------------------------


def create_checked_job(node, log, flag):
    check = {"kind": "command", "argv": ["test", "-e", str(flag)]}
    create_job(node, "checked", log, schedule="@every 1s", check=check)


def assert_the_checked_job_was_both_skipped_and_run(node):
    outcomes = {(run["state"], run["reason"]) for run in node.runs("&job=checked")}
    assert ("skipped", "nothing_to_do") in outcomes
    assert ("succeeded", "") in outcomes

    job = node.call("GET", "/api/v1/jobs/checked")[1]["data"]
    assert job["last_skipped"] is not None


def test_a_chain_is_complete_once_and_a_limit_holds_though_the_node_is_killed(new_node, tmp_path):
    node = new_node()
    node.start()
    chain_log, shared_log, flag = tmp_path / "chain", tmp_path / "shared", tmp_path / "flag"
    create_chain(node, chain_log)
    create_jobs_that_share_a_limit(node, shared_log)
    create_checked_job(node, tmp_path / "checked", flag)

    # Before the kill, the limit is in use, the check finds no work, and the chain is half done.
    until(lambda: len(lines_of(shared_log)) > 4, 20, "a third run under the limit has started")
    until(lambda: "nothing_to_do" in of_runs(node, "checked", "reason"), 20, "a failed check")
    node.make("/api/v1/jobs/extract/runs", {})
    until(lambda: "start transform" in lines_of(chain_log), 20, "the second step runs")

    # The node is killed and restarted. From here on, the check finds work.
    node.kill()
    with shared_log.open("a") as file:
        file.write("killed\n")
    flag.write_text("work")
    node.start()

    # The chain ends. The pause gives a duplicate run the time to appear.
    until(lambda: of_runs(node, "load", "state") == ["succeeded"], 40, "the chain ends")
    until(lambda: "succeeded" in of_runs(node, "checked", "state"), 20, "a passed check")
    time.sleep(2)
    assert_the_chain_repeated_only_the_interrupted_step(node, chain_log)

    # Once the scheduled jobs are disabled, every run reaches a final state.
    for job in ("shared-0", "shared-1", "checked"):
        status, _ = node.call("POST", f"/api/v1/jobs/{job}/disable")
        assert status == 200
    until(lambda: all(run["state"] in FINAL for run in node.runs()), 40, "every run has an outcome")
    assert_both_jobs_ran_but_never_together(shared_log)
    assert_the_checked_job_was_both_skipped_and_run(node)
    assert node.stop() == 0
