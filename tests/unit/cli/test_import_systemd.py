"""`everbell import systemd`."""

import json
import subprocess
from pathlib import Path

import pytest

from everbell.compat.systemd import syntax

DAILY, TRUE = "OnCalendar=daily", "ExecStart=/bin/true"


def write(name, text):
    file = Path("units", name)
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(text)
    return file.absolute()


def units(timer=DAILY, service=TRUE, name="dump"):
    write(f"{name}.timer", f"[Timer]\n{timer}\n[Install]\nWantedBy=timers.target\n")
    write(f"{name}.service", f"[Service]\nType=oneshot\n{service}\n")


def imported(cli, *words):
    """Import the units, and return all jobs by name and the messages."""
    assert cli("import", "systemd", *(words or ["units"]), "--as-node", "--tz", "UTC") == 0, cli.err
    said = cli.err
    assert cli("job", "list", "--json") == 0
    return {job["name"]: job for job in json.loads(cli.out)["data"]}, said


def test_a_timer_becomes_a_job_and_the_rest_is_listed(ready):
    file = write("env", '# a comment\nDB="shop one"\n')
    units(
        "OnCalendar=Mon..Fri 02:00 Europe/Berlin\nRandomizedDelaySec=10min\nWakeSystem=yes",
        f"EnvironmentFile={file}\nEnvironmentFile=-/none\nWorkingDirectory=/srv\nUMask=0077\n"
        "ExecStart=/bin/dump \\\n# a comment\n  ${DB} %N\nTimeoutStartSec=1h\n"
        "Nice=5\nProtectHome=yes\nStandardOutput=journal\n[Unit]\nConditionACPower=true",
    )
    jobs, said = imported(ready)
    job, action = jobs["dump"], jobs["dump"]["action"]
    assert (job["schedule"], job["timezone"]) == ("0 2 * * mon-fri", "Europe/Berlin")
    assert (job["jitter"], job["timeout"], job["misfire"]["window"]) == (600, 3600, 300)
    assert action["argv"] == ["/bin/dump", "shop one", "dump"]
    assert (action["cwd"], action["umask"], action["env"]["DB"]) == ("/srv", "0077", "shop one")
    for text in (
        "WakeSystem=",
        "Nice=, ProtectHome=\n",
        "ConditionACPower=",
        "disable --now dump.",
    ):
        assert text in said


@pytest.mark.parametrize(
    ("line", "arguments"),
    [
        ("$ONE $TWO ${TWO}", ["one", "two", "two", "two two"]),
        ("a$ONE $$ONE 100%% $NONE '${NONE}'", ["a$ONE", "$ONE", "100%", ""]),
        (
            r'-c "a > \"b\"; c" \; --x="a b" \x41\t\d',
            ["-c", 'a > "b"; c', ";", "--x=a b", "A\t\\d"],
        ),
    ],
)
def test_arguments_are_read_as_systemd_reads_them(ready, line, arguments):
    units(service=f"Environment=ONE=one 'TWO=two two'\nExecStart=/bin/echo {line}")
    assert imported(ready)[0]["dump"]["action"]["argv"][1:] == arguments


def test_several_steps_run_in_order_until_one_fails(ready):
    units(
        service="ExecStartPost=echo never\nExecStart=echo '$(id) `id`' ; /bin/false\n"
        "ExecStartPre=-/bin/false\nExecStartPre=:echo $HOME"
    )
    script = imported(ready)[0]["dump"]["action"]["text"]
    done = subprocess.run(["/bin/sh", "-c", script], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (1, "$HOME\n$(id) `id`\n")


def test_files_of_variables_are_read_as_systemd_reads_them():
    text = 'A=1 # 2  \n;B=2\n C = \'x\n$y\'\nD="a\\"\\n"\nE=a\\\nb\\ \nexport F=1\nG=\nH=a"b"'
    found = {"A": "1 # 2", "C": "x\n$y", "D": 'a"\\n', "E": "ab ", "G": "", "H": 'a"b"'}
    assert syntax.variables(text) == found


@pytest.mark.parametrize(
    ("timer", "schedules", "tags"),
    [
        ("OnBootSec=5min\nOnUnitActiveSec=1h 30min", ["@every 5400s"], []),
        ("OnBootSec=5min", [None], ["@reboot"]),
        ("OnCalendar=Mon 1:00\nOnCalendar=Sat 2:00", ["0 1 * * mon", "0 2 * * sat"], []),
        ("OnBootSec=1\nOnCalendar=daily\nOnCalendar=\nOnCalendar=hourly", ["0 * * * *"], []),
    ],
)
def test_each_kind_of_time_is_carried_over(ready, timer, schedules, tags):
    units(timer)
    jobs, _ = imported(ready)
    assert ([it["schedule"] for it in jobs.values()], jobs["dump"]["tags"]) == (schedules, tags)


def test_installed_timers_have_drop_ins_instances_and_a_state(ready, monkeypatch):
    bases = [Path("units", it).absolute() for it in ("etc", "lib")]
    monkeypatch.setattr("everbell.compat.systemd.units.SYSTEM", bases)
    monkeypatch.setattr("everbell.cli.import_systemd.DEFAULT", bases[0] / "systemd/system")
    etc, lib = "etc/systemd/system", "lib/systemd/system"
    units(service="ExecStart=/bin/dump %I", name=f"{lib}/dump@")
    units(name=f"{lib}/db-off")
    units(name=f"{lib}/masked")
    write(f"{etc}/timers.target.wants/dump@a-b.timer", "")
    write(f"{lib}/dump@.timer.d/time.conf", "[Timer]\nOnCalendar=minutely")
    write(f"{etc}/dump@.timer.d/time.conf", "[Timer]\nOnCalendar=\nOnCalendar=03:00")
    write(f"{etc}/db-.service.d/a.conf", "[Service]\nExecStart=\nExecStart=/bin/other")
    Path("units", etc, "masked.timer").symlink_to("/dev/null")
    jobs, _ = imported(ready, f"units/{lib}")
    assert {
        it: (job["enabled"], job["schedule"], *job["action"]["argv"]) for it, job in jobs.items()
    } == {
        "db-off": (False, "0 0 * * *", "/bin/other"),
        "dump-a-b": (True, "0 3 * * *", "/bin/dump", "a/b"),
    }
    Path("units", etc, "timers.target.wants/dump@a-b.timer").unlink()
    assert imported(ready, "dump@a-b.timer")[0] == jobs, "disabling the timer leaves its job"


def test_importing_again_follows_the_timer_and_keeps_additions(ready):
    units("OnCalendar=Fri *-*-13")
    assert imported(ready)[0]["dump"]["exclude"] == ["sun,mon,tue,wed,thu,sat"]
    more = ("--exclude", "sun,mon,tue,wed,thu,sat", "--exclude", "--12-25", "--tag", "db")
    assert ready("job", "edit", "dump", *more) == 0
    units("OnCalendar=daily\nPersistent=true")
    jobs, _ = imported(ready)
    job = jobs["dump"]
    assert (job["exclude"], job["tags"], job["misfire"]["window"]) == (["--12-25"], ["db"], 604_800)
    assert imported(ready)[0] == jobs


def test_another_job_of_that_name_is_not_replaced(ready):
    units()
    assert ready("job", "create", "dump", "--", "other") == 0
    assert ready("import", "systemd", "units") != 0
    assert "--prefix" in ready.err
    assert set(imported(ready, "units/dump.service", "--prefix", "db")[0]) == {"dump", "db-dump"}


def test_jobs_keep_the_user_of_their_service(ready):
    units(service=f"{TRUE}\nUser=daemon")
    units(service=f"{TRUE}\nDynamicUser=yes", name="dynamic")
    assert ready("import", "systemd", "units", "--run-on", "host=web1") == 0
    assert ready("job", "list", "--json") == 0
    assert [it["action"]["user"] for it in json.loads(ready.out)["data"]] == ["daemon", "nobody"]


@pytest.mark.parametrize(
    ("timer", "service", "said"),
    [
        ("OnCalendar=25:00", TRUE, "'25' is not a valid hour"),
        ("OnCalendar=*:*:0/0.5", TRUE, "fractions"),
        ("OnCalendar=*-02-30", TRUE, "never"),
        ("OnCalendar=daily Mars/Olympus", TRUE, "Mars/Olympus"),
        ("OnUnitActiveSec=soon", TRUE, "time span"),
        ("Persistent=true", TRUE, "no OnCalendar"),
        (f"{DAILY}\nUnit=other.service", TRUE, "no other.service"),
        (f"{DAILY}\nUnit=backup.target", TRUE, "not a service"),
        (DAILY, "", "no ExecStart"),
        (DAILY, "/bin/true", "line 3"),
        (DAILY, "ExecStart=/bin/echo 'a", "quote"),
        (DAILY, "ExecStart=/bin/date +%F", "%%"),
        (DAILY, f"{TRUE}\nEnvironmentFile=/none", "can't read /none"),
        (DAILY, f"{TRUE}\nRootDirectory=/jail", "RootDirectory"),
    ],
)
def test_a_bad_timer_stops_the_import_unless_it_is_skipped(ready, timer, service, said):
    units(timer, service)
    units(name="good")
    assert ready("import", "systemd", "units") == 2
    assert said in ready.err
    assert ready("job", "get", "good") != 0
    assert list(imported(ready, "units", "--skip-bad")[0]) == ["good"]


def test_importing_a_renamed_job_again_warns_that_it_runs_twice(ready):
    units()
    imported(ready)
    assert ready("job", "edit", "dump", "--name", "nightly") == 0
    assert "`nightly` has the same command and schedule as `dump`" in imported(ready)[1]


def test_a_timer_without_a_time_names_its_unknown_settings(ready):
    units("OnCalender=daily")
    assert ready("import", "systemd", "units") == 2
    assert "not understood: OnCalender=" in ready.err
