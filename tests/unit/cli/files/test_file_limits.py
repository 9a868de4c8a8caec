"""Files past a limit are refused by name, and users' text stays text in the files we write."""

import csv
import io
import json
import tomllib

import pytest
import yaml

from everbell.compat.crontab import Source, crontab_text, parse_crontab
from everbell.config.files import read_document
from everbell.config.limited_files import MAX_DEPTH
from everbell.domain.errors import ConfigError

ALIASES = "a0: &a0 [x, x]\n" + "".join(
    f"a{n}: &a{n} [{', '.join([f'*a{n - 1}'] * 9)}]\n" for n in range(1, 10)
)
LONG_ALIASES = f"a: &a {'x' * 100_000}\nb: [{'*a, ' * 3000}]\n"
DEEP, MANY = "deeper than 100 levels", "more than 500000 values"


@pytest.mark.parametrize("command", ["apply -f", "config show -c"])
@pytest.mark.parametrize(
    ("name", "text", "said"),
    [
        ("a.yaml", ALIASES, MANY),
        ("a.yaml", LONG_ALIASES, "bytes with its aliases"),
        ("a.yaml", "data: &a [*a]", DEEP),
        ("a.yaml", "[" * 100_000, DEEP),
        ("a.toml", "a." * 1000 + "a = 1", DEEP),
        ("a.toml", "[" + '"a".' * 1000 + "a]", DEEP),
        ("a.toml", "a = " + "{a = " * 600, DEEP),
    ],
    ids=range(7),
)
def test_nesting_and_aliases_are_limited(bare_cli, tmp_path, command, name, text, said):
    (tmp_path / name).write_text(text)
    assert bare_cli(*command.split(), name) == 2
    assert said in bare_cli.err


@pytest.mark.parametrize(
    "command", ["apply -f a.json", "job import a.json", "job create a --data @a.json -- true"]
)
@pytest.mark.parametrize("levels", [200, 100_000])
def test_json_is_limited(cli, tmp_path, command, levels):
    (tmp_path / "a.json").write_text("[" * levels + "]" * levels)
    assert cli(*command.split()) == 2
    assert DEEP in cli.err


@pytest.mark.parametrize(
    ("command", "limit"),
    [
        ("apply -f", 256 * 2**20),
        ("job import", 256 * 2**20),
        ("import crontab", 4 * 2**20),
        ("job create a --script", 8 * 2**20),
        ("secret set A -f", 65_538),
        ("config show -c", 2**20),
    ],
)
def test_a_file_without_an_end_is_read_only_up_to_its_limit(cli, tmp_path, command, limit):
    (tmp_path / "endless.toml").symlink_to("/dev/zero")
    assert cli(*command.split(), "endless.toml") == 2
    assert f"larger than {limit} bytes" in cli.err


def test_the_crontabs_of_a_directory_share_their_limit(bare_cli, tmp_path):
    (tmp_path / "d").mkdir()
    for name in "ab":
        (tmp_path / "d" / name).write_text("# comment\nA=1\n" * 5001)
    assert bare_cli("import", "crontab", "d") == 2
    assert "d/b takes the import past 10000 entries and variables" in bare_cli.err


NESTED = [
    ("a.yaml", lambda levels: "a:\n  " + "- " * (levels - 1) + "'[['"),
    ("a.yaml", lambda levels: "a: &a [[x]]\nb:\n  " + "- " * (levels - 3) + "*a"),
    ("a.toml", lambda levels: "a = " + "[" * (levels - 1) + "'['" + "]" * (levels - 1)),
    ("a.toml", lambda levels: "[a.b]\n" + "k." * (levels - 3) + "k = 1"),
]


@pytest.mark.parametrize(("name", "nested"), NESTED)
def test_nesting_up_to_the_limit_is_read(tmp_path, name, nested):
    (tmp_path / name).write_text(nested(MAX_DEPTH))

    assert "a" in read_document(tmp_path / name).tree


@pytest.mark.parametrize(("name", "nested"), NESTED)
def test_nesting_past_the_limit_is_refused(tmp_path, name, nested):
    (tmp_path / name).write_text(nested(MAX_DEPTH + 1))

    with pytest.raises(ConfigError, match=DEEP):
        read_document(tmp_path / name)


def test_a_spreadsheet_evaluates_nothing(cli):
    names = ['=HYPERLINK("x","y")', "@SUM(1)", "+1"]
    for name in names:
        assert cli("job", "create", name, "--every", "1h", "--", "true") == 0
    assert cli("job", "list", "-o", "csv") == 0
    rows = list(csv.DictReader(io.StringIO(cli.out)))
    assert {row["name"] for row in rows} == {f"'{name}" for name in names}
    assert {row["schedule"] for row in rows} == {"@every 1h"}


@pytest.mark.parametrize(("form", "load"), [("toml", tomllib.loads), ("yaml", yaml.safe_load)])
def test_an_export_does_not_control_the_terminal(cli, form, load):
    data = {"a\u202eb": ["c\u202ed", "\x9b", "ü"]}
    assert cli("job", "create", "a", "--data", json.dumps(data), "--", "true") == 0
    assert cli("export", "--format", form) == 0
    assert not {"\u202e", "\x9b"} & set(cli.out)
    assert load(cli.out)["jobs"][0]["data"] == data


def exported(argv, env=None, **fields):
    action = {"kind": "command", "argv": argv, "env": env or {}}
    text = crontab_text([{"name": "j", "schedule": "0 3 1 1 *", "action": action, **fields}])
    return text, [one.command for one in parse_crontab(text, Source(name="c")).entries]


@pytest.mark.parametrize(
    ("argv", "more", "why"),
    [
        (["backup"], {"env": {"TOKEN": "${secret.T}"}}, "it uses secrets"),
        (["backup"], {"env": {"TOKEN": "********"}}, "can't see its variables"),
        (["backup"], {"run_on": "host=web1"}, "run_on: host=web1"),
        (["echo", "a\\%b"], {}, "backslash"),
        (["echo", "\n* * * * * x"], {}, "several lines"),
        (["echo", "a\rb"], {}, "control characters"),
    ],
)
def test_a_job_that_cron_would_run_differently_is_omitted(argv, more, why):
    text, commands = exported(argv, **more)
    assert commands == []
    assert why in text.partition("# omitted: j: ")[2]


def test_a_command_stays_on_its_line():
    text, commands = exported(["/bin/sh", "-c", "\necho x\n"])
    assert commands == ["echo x"]
    assert text.splitlines()[-1] == "0 3 1 1 * echo x"
    assert exported(["a=b", "c"])[1] == ["'a=b' c"]
