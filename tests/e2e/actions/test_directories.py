"""Where a command runs, and what happens to the files that it leaves there."""

import contextlib
import os
import pwd
import re
import shlex

import pytest

from support.callers.cli import everbell
from support.processes.nodes import NodeProcess

pytestmark = pytest.mark.e2e

USAGE = 2
RUN_FAILED = 3
TOUCH = {"kind": "command", "argv": ["touch", "dump.sql"]}


@pytest.fixture(scope="module")
def home(tmp_path_factory):
    directory = tmp_path_factory.mktemp("home")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("HOME", str(directory))
        yield directory


@pytest.fixture(scope="module")
def node(tmp_path_factory, home):
    with contextlib.closing(NodeProcess(tmp_path_factory.mktemp("node"))) as started:
        started.start()
        yield started


@pytest.fixture
def project(tmp_path):
    (tmp_path / "spool").mkdir()
    (tmp_path / "report.sh").write_text("touch report.txt\n")
    return tmp_path


@pytest.fixture
def typed(node, project):
    """Return a function that types a line in the project's directory, or in another."""

    def type_line(line, directory=project):
        config = str(node.directory / "everbell.toml")
        return everbell(directory, os.environ, "--config", config, *shlex.split(line))

    return type_line


def test_a_new_command_starts_in_the_home(typed, home):
    created = typed("job create dump -- touch typed.sql")

    typed("job run dump --wait")

    assert f"directory: {home}\n" in created.stdout
    assert (home / "typed.sql").exists()


def test_a_command_of_a_file_starts_in_the_home_and_stays_there(typed, project, home):
    action = '{kind = "command", argv = ["touch", "applied.sql"]}'
    (project / "jobs.toml").write_text(f'[[jobs]]\nname = "applied"\naction = {action}\n')

    first = typed("apply -f jobs.toml --yes")
    second = typed("apply -f jobs.toml --yes")
    typed("job run applied --wait")

    assert "directory: its user's home" in first.stdout
    assert "1 unchanged" in second.stdout
    assert (home / "applied.sql").exists()


def test_a_command_that_names_a_file_here_starts_here(typed, project):
    created = typed("job create report -- sh report.sh")

    typed("job run report --wait")

    assert f"directory: {project}\n" in created.stdout
    assert (project / "report.txt").exists()


@pytest.mark.parametrize(("name", "pattern"), [("spool", "spool/*.tmp"), ("bare", "*.tmp")])
def test_a_pattern_without_a_match_deletes_nothing_in_the_home(typed, project, home, name, pattern):
    typed(f"job create {name} -- sh -c 'rm -f {pattern}'")
    (home / "spool").mkdir(exist_ok=True)
    file = pattern.replace("*", "a")
    (home / file).touch()
    (project / file).touch()

    typed(f"job run {name} --wait")

    assert (home / file).exists()
    assert not (project / file).exists()


def test_a_script_that_names_a_file_here_starts_here(typed, project):
    (project / "tidy").write_text("rm -f spool/*.tmp\n")
    (project / "spool/a.tmp").touch()
    typed("job create stored --script tidy")

    typed("job run stored --wait")

    assert not (project / "spool/a.tmp").exists()


@pytest.mark.parametrize(
    "command",
    [
        "find /srv -name '*.sh'",
        """sh -c 'echo "[$(date)] done: $?"'""",
        "sh -c 'cd /srv && sh report.sh'",
    ],
)
def test_other_words_leave_a_command_in_the_home(typed, home, command):
    created = typed(f"job create other -- {command}")
    typed("job delete other --yes")

    assert f"directory: {home}\n" in created.stdout


def test_a_file_in_the_directory_of_the_node_needs_a_choice(typed, node):
    (node.directory / "tidy.sh").write_text("touch tidied\n")

    refused = typed("job create tidy -- sh tidy.sh", node.directory)
    typed("job create tidy --cwd . -- sh tidy.sh", node.directory)
    typed("job run tidy --wait")

    assert refused.returncode == USAGE
    assert "--cwd DIR" in refused.stderr
    assert (node.directory / "tidied").exists()


@pytest.mark.parametrize("option", ["--run-on host=elsewhere", "--user nobody"])
def test_a_directory_that_the_job_cannot_reach_needs_a_choice(typed, project, option):
    project.chmod(0o700)

    refused = typed(f"job create far {option} -- sh report.sh")

    assert refused.returncode == USAGE
    assert "--cwd DIR" in refused.stderr


def test_an_edit_keeps_the_directory_and_says_how_to_change_it(typed, project):
    typed("job create edited -- true")

    edited = typed("job edit edited -- sh report.sh")
    before = typed("job run edited --wait")
    [advice] = re.findall(r"`everbell (.*--cwd \.)`", edited.stderr)
    typed(advice)
    typed("job run edited --wait")

    assert before.returncode == RUN_FAILED
    assert (project / "report.txt").exists()


def test_a_home_with_the_files_of_a_node_is_not_used(typed, home):
    typed("job create guarded -- touch guarded.txt")
    (home / ".everbell").touch()

    run = typed("job run guarded --wait")
    (home / ".everbell").unlink()

    assert run.returncode == RUN_FAILED
    assert not (home / "guarded.txt").exists()


def test_a_job_knows_its_user(typed):
    name = pwd.getpwuid(os.geteuid()).pw_name
    typed("job create who -- sh -c 'echo $USER $LOGNAME'")

    assert typed("job run who --wait").stdout == f"{name} {name}\n"


@pytest.mark.requires("root")
@pytest.mark.parametrize("code", [0, 1])
def test_a_success_that_leaves_files_in_the_empty_directory_fails_once(typed, node, code):
    action = {"kind": "command", "argv": ["sh", "-c", f"touch dump.sql; exit {code}"], "cwd": ""}
    policies = {"retry": {"max": 2, "delay": 0}, "expect": {"codes": [0, 1]}}
    job = node.make("/jobs", {"name": f"lost-{code}", "action": action, **policies})

    typed(f"job run {job['id']} --wait")

    [run] = node.runs(f"&job={job['id']}")
    assert run["state"] == "failed"
    assert "left `dump.sql`" in run["error"]
    assert run["attempt"] == 1


def test_why_says_how_to_keep_the_files_of_a_job(typed, node, project):
    node.make("/jobs", {"name": "kept", "action": TOUCH | {"cwd": ""}})
    typed("job run kept --wait")

    explanation = " ".join(typed("why kept").stdout.split())
    [advice] = re.findall(r"keep files.*`everbell (.*--cwd) DIR`", explanation)
    typed(f"{advice} {project}")
    typed("job run kept --wait")

    assert (project / "dump.sql").exists()
    assert "keep files" not in typed("why kept").stdout


@pytest.mark.parametrize(
    ("name", "first_line", "option", "output"),
    [
        ("strict", "", "", ""),
        ("lenient", "#!/bin/sh\n", "", "after\n"),
        ("named", "", "--interpreter sh", "after\n"),
        ("accepting", "", "--ok-code 0 --ok-code 1", "after\n"),
    ],
)
def test_a_new_script_stops_at_its_first_error(typed, project, name, first_line, option, output):
    (project / "steps").write_text(f"{first_line}false\necho after\n")
    created = typed(f"job create {name} --script steps {option}")

    run = typed(f"job run {name} --wait")

    assert run.stdout == output
    assert ("stops at the first error" in created.stderr) == (name == "strict")


def test_a_script_that_stops_at_an_error_cannot_accept_its_code(typed, project):
    (project / "steps").write_text("false\necho after\n")
    typed("job create later --script steps")

    refused = typed("job edit later --ok-code 0 --ok-code 1")
    (project / "steps").write_text("#!/bin/sh\nfalse\necho after\n")
    typed("job edit later --ok-code 0 --ok-code 1 --script steps")

    assert "first line to `#!/bin/sh`" in refused.stderr
    assert typed("job run later --wait").stdout == "after\n"
