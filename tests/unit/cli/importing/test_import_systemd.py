"""`everbell import systemd`."""

import json
import os
import pwd
import subprocess
import tempfile
from pathlib import Path

import pytest

from everbell.compat.systemd import syntax

IS_ROOT = os.getuid() == 0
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


def test_a_timer_becomes_a_job_and_the_rest_is_listed(cli):
    file = write("env", '# a comment\nDB="shop one"\n')
    units(
        "OnCalendar=Mon..Fri 02:00 Europe/Berlin\nRandomizedDelaySec=10min\nWakeSystem=yes",
        f"EnvironmentFile={file}\nEnvironmentFile=-/none\nWorkingDirectory=/srv\nUMask=0077\n"
        "ExecStart=/bin/dump \\\n# a comment\n  ${DB} %N\nTimeoutStartSec=1h\n"
        "Nice=5\nProtectHome=yes\nStandardOutput=journal\n[Unit]\nConditionACPower=true",
    )
    jobs, said = imported(cli)
    job, action = jobs["dump"], jobs["dump"]["action"]
    assert job["schedule"] == "0 2 * * mon-fri"
    assert job["timezone"] == "Europe/Berlin"
    assert job["jitter"] == 600
    assert job["timeout"] == 3600
    assert job["misfire"]["window"] == 300
    assert action["argv"] == ["/bin/dump", "shop one", "dump"]
    assert action["cwd"] == "/srv"
    assert action["umask"] == "0077"
    assert action["env"]["DB"] == "shop one"
    assert job["check"]["argv"][4:] == ["ConditionACPower=true"]
    for text in (
        "WakeSystem=yes",
        "Nice=5, ProtectHome=yes\n",
        "/bin/dump is not found on this machine",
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
def test_arguments_are_read_as_systemd_reads_them(cli, line, arguments):
    units(service=f"Environment=ONE=one 'TWO=two two'\nExecStart=/bin/echo {line}")
    assert imported(cli)[0]["dump"]["action"]["argv"][1:] == arguments


def test_several_steps_run_in_order_until_one_fails(cli):
    units(
        service="ExecStartPost=echo never\nExecStart=echo '$(id) `id`' ; /bin/false\n"
        "ExecStartPre=-/bin/false\nExecStartPre=:echo $HOME"
    )
    script = imported(cli)[0]["dump"]["action"]["text"]
    done = subprocess.run(["/bin/sh", "-c", script], capture_output=True, text=True, check=False)
    assert done.returncode == 1
    assert done.stdout == "$HOME\n$(id) `id`\n"


def test_files_of_variables_are_read_as_systemd_reads_them():
    text = 'A=1 # 2  \n;B=2\n C = \'x\n$y\'\nD="a\\"\\n"\nE=a\\\nb\\ \nexport F=1\nG=\nH=a"b"'
    found = {"A": "1 # 2", "C": "x\n$y", "D": 'a"\\n', "E": "ab ", "G": "", "H": 'a"b"'}
    assert syntax.variables(text) == found


@pytest.mark.parametrize(
    ("timer", "schedules", "tags"),
    [
        ("OnBootSec=5min\nOnUnitActiveSec=1h 30min", ["@every 5400s"], ["@reboot"]),
        ("OnBootSec=5min", [None], ["@reboot"]),
        ("OnCalendar=Mon 1:00\nOnCalendar=Sat 2:00", ["0 1 * * mon", "0 2 * * sat"], []),
        ("OnBootSec=1\nOnCalendar=daily\nOnCalendar=\nOnCalendar=hourly", ["0 * * * *"], []),
    ],
)
def test_each_kind_of_time_is_carried_over(cli, timer, schedules, tags):
    units(timer)
    jobs, _ = imported(cli)
    assert [it["schedule"] for it in jobs.values()] == schedules
    assert jobs["dump"]["tags"] == tags


def test_installed_timers_have_drop_ins_instances_and_a_state(cli, monkeypatch):
    bases = [Path("units", it).absolute() for it in ("etc", "lib")]
    monkeypatch.setattr("everbell.compat.systemd.units.SYSTEM", bases)
    monkeypatch.setattr(
        "everbell.cli.importing.import_systemd.DEFAULT", bases[0] / "systemd/system"
    )
    etc, lib = "etc/systemd/system", "lib/systemd/system"
    units(service="ExecStart=/bin/dump %I", name=f"{lib}/dump@")
    units(name=f"{lib}/db-off")
    units(name=f"{lib}/masked")
    write(f"{etc}/timers.target.wants/dump@a-b.timer", "")
    write(f"{lib}/dump@.timer.d/time.conf", "[Timer]\nOnCalendar=minutely")
    write(f"{etc}/dump@.timer.d/time.conf", "[Timer]\nOnCalendar=\nOnCalendar=03:00")
    write(f"{etc}/db-.service.d/a.conf", "[Service]\nExecStart=\nExecStart=/bin/other")
    Path("units", etc, "masked.timer").symlink_to("/dev/null")
    jobs, _ = imported(cli, f"units/{lib}")
    assert {
        it: (job["enabled"], job["schedule"], *job["action"]["argv"]) for it, job in jobs.items()
    } == {
        "db-off": (False, "0 0 * * *", "/bin/other"),
        "dump-a-b": (True, "0 3 * * *", "/bin/dump", "a/b"),
    }
    Path("units", etc, "timers.target.wants/dump@a-b.timer").unlink()
    assert imported(cli, "dump@a-b.timer")[0] == jobs, "disabling the timer leaves its job"


def test_importing_again_follows_the_timer_and_keeps_additions(cli):
    units("OnCalendar=Fri *-*-13")
    assert imported(cli)[0]["dump"]["exclude"] == ["sun,mon,tue,wed,thu,sat"]
    more = ("--exclude", "sun,mon,tue,wed,thu,sat", "--exclude", "--12-25", "--tag", "db")
    assert cli("job", "edit", "dump", *more) == 0
    units("OnCalendar=daily\nPersistent=true")
    jobs, _ = imported(cli)
    job = jobs["dump"]
    assert job["exclude"] == ["--12-25"]
    assert job["tags"] == ["db"]
    assert job["misfire"]["window"] == 604_800
    assert imported(cli)[0] == jobs


def test_another_job_of_that_name_is_not_replaced(cli):
    units()
    assert cli("job", "create", "dump", "--", "other") == 0
    assert cli("import", "systemd", "units") != 0
    assert "--prefix" in cli.err
    assert set(imported(cli, "units/dump.service", "--prefix", "db")[0]) == {"dump", "db-dump"}


def test_jobs_keep_the_user_of_their_service(cli):
    units(service=f"{TRUE}\nUser=daemon")
    units(service=f"{TRUE}\nDynamicUser=yes", name="dynamic")
    assert cli("import", "systemd", "units", "--run-on", "host=web1") == 0
    assert cli("job", "list", "--json") == 0
    assert [it["action"]["user"] for it in json.loads(cli.out)["data"]] == ["daemon", "nobody"]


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
@pytest.mark.system
def test_a_bad_timer_stops_the_import_unless_it_is_skipped(cli, timer, service, said):
    units(timer, service)
    units(name="good")
    assert cli("import", "systemd", "units") == 2
    assert said in cli.err
    assert cli("job", "get", "good") != 0
    assert list(imported(cli, "units", "--skip-bad")[0]) == ["good"]


def test_importing_a_renamed_job_again_warns_that_it_runs_twice(cli):
    units()
    imported(cli)
    assert cli("job", "edit", "dump", "--name", "nightly") == 0
    assert "`nightly` has the same command and schedule as `dump`" in imported(cli)[1]


def test_a_timer_without_a_time_names_its_unknown_settings(cli):
    units("OnCalender=daily")
    assert cli("import", "systemd", "units") == 2
    assert "not understood: OnCalender=" in cli.err


def test_good_exit_codes_are_carried_over_and_other_rules_stay(cli):
    units(service=f"{TRUE}\nSuccessExitStatus=9\nSuccessExitStatus=\nSuccessExitStatus=24 TEMPFAIL")
    jobs, said = imported(cli)
    assert jobs["dump"]["expect"]["codes"] == [0, 24, 75]
    assert "SuccessExitStatus" not in said
    assert cli("job", "edit", "dump", "--fail-on-text", "ERROR") == 0
    units(service=f"{TRUE}\nSuccessExitStatus=NOTRUNNING")
    expect = imported(cli)[0]["dump"]["expect"]
    assert expect["codes"] == [0, 7]
    assert expect["no_text"] == ["ERROR"]


@pytest.mark.parametrize(
    ("key", "code", "job_code", "output"),
    [
        ("ExecStart", 24, 0, "next\n"),
        ("ExecStart", 23, 23, ""),
        ("ExecCondition", 24, 0, "next\n"),
        ("ExecCondition", 23, 0, ""),
        ("ExecCondition", 255, 255, ""),
    ],
)
def test_the_next_step_follows_a_good_exit_code(cli, key, code, job_code, output):
    steps = f"{key}=/bin/sh -c 'exit {code}'\nExecStart=/bin/echo next"
    units(service=f"{steps}\nSuccessExitStatus=24 25")
    job = imported(cli)[0]["dump"]
    done = subprocess.run(["sh", "-c", job["action"]["text"]], capture_output=True, text=True)
    assert done.returncode == job_code
    assert done.stdout == output
    assert "expect" not in job


def test_a_setting_that_can_break_the_job_says_what_will_happen(cli):
    units(
        service=f"{TRUE}\nNice=10\nSuccessExitStatus=2 SIGHUP\nCacheDirectory=a\n"
        "SetCredential=db:hunter2"
        "\n[Unit]\nWants=network-online.target prune.service\nConditionUnheardOf=1"
    )
    said = imported(cli)[1]
    for text in (
        "SuccessExitStatus=SIGHUP is not carried over: a run that ends in that way fails",
        "Wants=prune.service is not carried over: that service no longer starts",
        "CacheDirectory=a is not carried over: the directory isn't created",
        "can't test ConditionUnheardOf=1: systemd-analyze can't answer that here; as a job, each",
        "without these settings of dump.service: Nice=10\n",
    ):
        assert text in said
    assert "hunter2" not in said


@pytest.mark.parametrize(
    ("setting", "check", "code", "output"),
    [
        ("ConditionPathExists=/etc", 0, 0, "ran\n"),
        ("ConditionPathExists=!/etc", 1, 0, "ran\n"),
        ("ConditionPathExists=|/none\nConditionPathIsDirectory=|%E", 0, 0, "ran\n"),
        ("ConditionPathExists=/none\nConditionHost=", None, 0, "ran\n"),
        ("ConditionUnheardOf=1", 2, 0, "ran\n"),
        ("AssertPathExists=/none", None, 1, ""),
        ("ExecCondition=/bin/sh -c 'exit 254'", None, 0, ""),
        ("ExecCondition=/bin/sh -c 'exit 255'", None, 255, ""),
    ],
)
@pytest.mark.requires("systemd-analyze")
def test_conditions_decide_as_in_systemd(cli, setting, check, code, output):
    def run(action):
        argv = action.get("argv") or ["/bin/sh", "-c", action["text"]]
        return subprocess.run(argv, capture_output=True, text=True, check=False)

    section = "Service" if setting.startswith("Exec") else "Unit"
    units(service=f"ExecStart=/bin/echo ran\n[{section}]\n{setting}")
    job = imported(cli)[0]["dump"]
    assert (job["check"] and run(job["check"]).returncode) == check
    assert run(job["action"]).returncode == code
    assert run(job["action"]).stdout == output
    units()
    assert imported(cli)[0]["dump"]["check"] is None


@pytest.mark.parametrize(
    ("paths", "unmet"),
    [
        ("/etc !/etc |/none |/", "!/etc"),
        ("|/none /etc |/a%%b", "|/none, ConditionPathExists=|/a%%b"),
    ],
)
@pytest.mark.requires("systemd-analyze")
def test_the_check_names_the_conditions_that_are_not_met(cli, paths, unmet):
    units(service="\nConditionPathExists=".join([f"{TRUE}\n[Unit]", *paths.split()]))
    argv = imported(cli)[0]["dump"]["check"]["argv"]
    done = subprocess.run(argv, capture_output=True, text=True, check=False)
    assert done.returncode == 1
    assert done.stderr == f"ConditionPathExists={unmet} not met\n"
    assert cli("job", "get", "dump") == 0
    assert f"systemd's {', '.join(argv[4:])}\n" in cli.out


def test_a_timer_of_an_unknown_user_can_be_skipped(cli):
    units(service=f"{TRUE}\nUser=no-such-user")
    units(name="good")
    assert cli("import", "systemd", "units", "--skip-bad") == 0
    assert "no user 'no-such-user'" in cli.err
    assert "1 added" in cli.out


@pytest.fixture
def home(cli):
    """Write the enabled timer `dump` into a home; as root, into that of another account."""
    with tempfile.TemporaryDirectory() as homes:
        Path(homes).chmod(0o755)

        def make(user, service=TRUE):
            directory = Path(homes, user, ".config/systemd/user")
            (directory / "timers.target.wants").mkdir(parents=True, exist_ok=True)
            for name in ("dump", "off"):
                (directory / f"{name}.timer").write_text(f"[Timer]\n{DAILY}")
                (directory / f"{name}.service").write_text(f"[Service]\n{service}")
            (directory / "timers.target.wants/dump.timer").touch()
            account = pwd.getpwnam(user) if IS_ROOT else pwd.getpwuid(os.getuid())
            os.chown(Path(homes, user), account.pw_uid, -1)  # the rest was made with sudo
            return directory, account

        yield make


def jobs_of(cli, *words):
    assert cli("import", "systemd", *map(str, words), "--run-on", "host=web1") == 0, cli.err
    assert cli("job", "list", "--json") == 0
    return {job["name"]: job for job in json.loads(cli.out)["data"]}


@pytest.mark.parametrize("below", ["", "dump.timer", "timers.target.wants"])
@pytest.mark.system  # it checks more as root
def test_a_users_timer_runs_as_that_user_with_their_environment(cli, home, monkeypatch, below):
    directory, account = home("daemon", "ExecStart=/bin/echo %u %h %C %t $TOOLS")
    monkeypatch.setenv("XDG_CONFIG_HOME", str(directory.parents[1]))
    (directory.parents[1] / "environment.d").mkdir()
    (directory.parents[1] / "environment.d/a.conf").write_text("TOOLS=${NONE:-/opt}/$USER\n")
    jobs = jobs_of(cli, directory / below)
    action, name, runtime = jobs["dump"]["action"], account.pw_name, f"/run/user/{account.pw_uid}"
    assert action["user"] == name
    assert action["cwd"] == account.pw_dir
    words = [name, account.pw_dir, f"{account.pw_dir}/.cache", runtime, f"/opt/{name}"]
    assert action["argv"][1:] == words
    assert action["env"]["XDG_RUNTIME_DIR"] == runtime
    assert [name for name, job in jobs.items() if job["enabled"]] == ["dump"]


@pytest.mark.parametrize(
    ("setting", "said"),
    [("User=root", "can't run as User=root"), ("EnvironmentFile=/etc/shadow", "ermission denied")],
)
@pytest.mark.system  # it checks more as root
def test_a_users_timer_gets_nothing_that_only_root_has(cli, home, setting, said):
    directory, _ = home("daemon", f"{TRUE}\n{setting}")
    assert cli("import", "systemd", str(directory)) == 2
    assert said in cli.err


@pytest.mark.system  # it checks more as root
def test_a_users_timer_never_replaces_that_of_another_account(cli, home):
    units()
    system = jobs_of(cli, "units")["dump"]
    directory, account = home("daemon")
    jobs = jobs_of(cli, directory / "dump.timer")
    assert jobs.keys() == {"dump", f"{account.pw_name}-dump"}
    assert jobs["dump"] == system
    assert jobs_of(cli, directory / "dump.timer", "units") == jobs


def test_a_systemd_without_the_verb_fails_the_check(cli, tmp_path, monkeypatch):
    (tmp_path / "systemd-analyze").symlink_to("/bin/false")  # as version 239 answers
    monkeypatch.setattr("everbell.compat.systemd.jobs.PATH", f"{tmp_path}:/usr/bin:/bin")
    units(service=f"{TRUE}\n[Unit]\nConditionPathExists=/etc")
    jobs, said = imported(cli)
    check = jobs["dump"]["check"]
    assert subprocess.run(check["argv"], env=check["env"], check=False).returncode == 2
    assert "each run fails" in said


def test_a_path_that_the_sandbox_hides_is_reported(cli, monkeypatch):
    monkeypatch.setattr("everbell.cli.importing.import_systemd.is_sandboxed", lambda _: True)
    units(service=f"{TRUE}\n[Unit]\nConditionPathExists=/tmp/flag")
    assert "the service's sandbox hides that path" in imported(cli)[1]


def test_a_condition_in_the_wrong_section_is_ignored_as_in_systemd(cli):
    units(service=f"{TRUE}\nConditionPathExists=/none\nAssertPathExists=/none")
    jobs, said = imported(cli)
    assert jobs["dump"]["check"] is None
    assert jobs["dump"]["action"].get("argv") == ["/bin/true"]
    assert "[Service] ConditionPathExists=/none" in said


def test_two_timers_with_one_name_are_refused(cli):
    units()
    units(name="other/dump")
    assert cli("import", "systemd", "units", "units/other") == 2
    assert list(imported(cli, "units", "units/dump.timer")[0]) == ["dump"]


def test_files_of_variables_can_have_any_wildcard(cli):
    folder = write("env1", "DB=shop\n").parent
    units(service=f"{TRUE}\nEnvironmentFile=-{folder}/env[0-9]")
    assert imported(cli)[0]["dump"]["action"]["env"]["DB"] == "shop"


def test_exit_codes_that_the_service_no_longer_accepts_are_reported(cli):
    units(service=f"{TRUE}\nSuccessExitStatus=1")
    imported(cli)
    units()
    assert "`dump` keeps the exit codes 0, 1 as success" in imported(cli)[1]


def test_a_timeout_that_outlasts_its_setting_is_named(cli):
    units(service=f"{TRUE}\nTimeoutStartSec=1h")
    imported(cli)
    units(service=f"{TRUE}\nTimeoutStartSec=infinity")
    assert "keeps its timeout" in imported(cli)[1]


def test_restart_no_loses_nothing(cli):
    units(service=f"{TRUE}\nRestart=no")
    _, said = imported(cli)
    assert "Restart" not in said


@pytest.mark.parametrize(("calendar", "zone"), [("daily", "Asia/Tokyo"), ("daily UTC", "UTC")])
def test_a_job_keeps_its_zone_unless_one_is_named(cli, monkeypatch, calendar, zone):
    monkeypatch.setenv("TZ", "UTC")
    units()
    assert cli("import", "systemd", "units", "--tz", "Asia/Tokyo") == 0
    units(f"OnCalendar={calendar}")
    assert cli("import", "systemd", "units") == 0
    cli("job", "get", "dump", "--json")
    assert json.loads(cli.out)["data"]["timezone"] == zone


def test_the_first_import_names_a_slot_within_its_random_delay(cli):
    units("OnCalendar=hourly\nRandomizedDelaySec=1h")
    _, said = imported(cli)
    assert "the original of `dump` may or may not have run its slot of 2" in said
    _, said = imported(cli)
    assert "its slot" not in said


def test_each_timer_of_a_directory_is_imported_or_named(cli):
    for name in ("dump", "unused@", "used@"):
        units(name=name)
    write("timers.target.wants/used@shop.timer", "")
    Path("units/masked.timer").symlink_to(os.devnull)

    jobs, said = imported(cli)

    assert len(jobs) == 2
    assert "masked.timer: not imported, because it is masked" in said
    assert "unused@.timer: not imported, because it has no enabled instance" in said
    assert said.count("not imported, because") == 2
