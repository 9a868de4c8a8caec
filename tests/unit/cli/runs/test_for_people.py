"""The report and a run's parameters, as a person reads them on a terminal."""

from everbell.cli.runs import report


def test_run_get_shows_parameters_as_a_command_line(cli):
    assert cli("job", "create", "mail", "--", "echo") == 0
    parameters = ("--arg", "Ann Lee", "--data", '{"id": 7}')
    assert cli("job", "run", "mail", *parameters, "--at", "2h", "-o", "name") == 0, cli.err
    run_id = cli.out.split()[0]
    assert cli("run", "get", run_id) == 0
    assert "arguments: 'Ann Lee'; data.id: 7\n" in cli.out


def test_the_report_names_projects_and_puts_the_period_before_below(cli, monkeypatch):
    unmeasured = {"failures": 0, "duration_ms": None, "cpu_ms": None, "memory_bytes": None}

    def job(number, project, runs_before):
        names = {"id": number, "name": "mail", "project_id": number, "project": project}
        period = unmeasured | {"runs": 3, "is_partial": False}
        before = unmeasured | {"runs": runs_before, "is_partial": not runs_before}
        return names | {"period": period, "before": before, "slower_percent": None}

    class Server:
        def call(self, *_, **__):
            return {"data": {"total": 2, "jobs": [job(1, "shop", 2), job(2, "blog", 0)]}}

    monkeypatch.setattr(report, "connect", lambda *_, **__: Server())
    assert cli("report", "-o", "csv") == 0
    assert cli.out.splitlines()[0].endswith(",slower percent,project")
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    monkeypatch.setenv("NO_COLOR", "1")
    assert cli("report") == 0
    assert cli.out.splitlines() == [
        "JOB       PROJECT  RUNS  FAILURES",
        "mail      shop     3     0",
        "(before)           2     0",
        "mail      blog     3     0",
    ]
    assert "only a part of these periods for mail in blog." in cli.err
