"""What `doctor` and `job run` say about jobs that need others."""


def test_doctor_warns_about_a_stored_job_that_will_use_an_older_run(cli):
    assert cli("job", "create", "export", "--cron", "30 1 * * *", "--tz", "UTC", "--", "true") == 0
    berlin = ("--cron", "0 3 * * *", "--tz", "Europe/Berlin")
    assert cli("job", "create", "report", *berlin, "--needs", "export", "--", "true") == 0
    assert cli("job", "create", "other", *berlin, "--needs", "gone", "--", "true") == 0
    cli("doctor")
    said = " ".join(cli.out.split())
    assert "of `export`, which runs again 30m later" in said
    assert said.count("`gone`") == 1


def test_a_manual_run_warns_that_it_does_not_wait(cli):
    assert cli("job", "create", "load", "--cron", "@daily", "--", "true") == 0
    assert cli("job", "create", "bill", "--needs", "load", "--", "true") == 0
    assert cli("job", "run", "bill") == 0
    assert "a manual run of `bill` doesn't wait for `load` of " in cli.err
    assert cli("job", "run", "load") == 0
    assert "a manual run" not in cli.err
