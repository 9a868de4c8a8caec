"""Files of jobs mean what people typed."""

import io
import json

import pytest

from everbell.cli.files.job_file.body import read_job_file
from everbell.cli.messages import UsageError
from everbell.cli.values import read_json

RUN = "action: {kind: command, argv: [cat]}"


@pytest.fixture
def read(tmp_path):
    def read(name, text, encoding="utf-8"):
        (tmp_path / name).write_bytes(text.encode(encoding))
        return read_job_file(str(tmp_path / name))

    return read


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("a.yaml", "jobs:\n- name: a\n  name: b\n"),
        ("a.yaml", "- data:\n    name: a\n    'name': b\n"),
        ("a.toml", "jobs:\n- name: a\n  name: b\n"),
        ("a.json", '{"jobs": [\n{"name": "a",\n"n\\u0061me": "b"}]}'),
    ],
)
def test_a_repeated_key_is_an_error(read, name, text):
    with pytest.raises(UsageError, match="line 3: `name` is already set in line 2"):
        read(name, text)


def test_json_in_other_commands_has_no_repeated_keys_either():
    with pytest.raises(UsageError, match="`a` is already set"):
        read_json('{"a": 1, "b": {"a": 1}, "a": 2}', "--data")


@pytest.mark.parametrize(
    ("name", "text", "cause"),
    [
        ("a.yaml", "jobs:\n\t- name: a", "line 2 has a tab"),
        ("a.toml", "jobs =\u00a0[]", "line 1 has a non-breaking space"),
        ("a.toml", "jobs = []\nowner = \u201ca\u201d", "line 2 has typographic quotes"),
        ("a.json", "```json\n[]\n```", "line 1 has a Markdown fence"),
        ("a.yaml", "jobs: []\n---\njobs: []", "line 2: not YAML: found a second document"),
        ("a.yaml", "- action:\n    env:\n      A:", "line 3: job 1: action.env.A must be text"),
        ("a.yaml", "jobs: []\ntimezone: UTC", "in `defaults`"),
        ("a.toml", "", "contains no jobs"),
    ],
)
def test_a_refusal_names_the_cause(read, name, text, cause):
    with pytest.raises(UsageError) as caught:
        read(name, text)
    assert cause in f"{caught.value.message} {caught.value.hint}"


def test_text_fields_stay_as_typed(read):
    words = ["NO", "01234", "12:30", "1.10", "null", "=", "2026-01-01 09:00:00", "true"]
    file = read(
        "a.yaml",
        f"owner: 007\njobs:\n- name: 010\n  enabled: no\n  schedule: null\n  tags: [off]\n"
        f"  start_at: 2026-1-1 9:00:00\n  retry: {{max: 2, on: [failed]}}\n  timeout: 30\n"
        f"  action: {{kind: command, argv: [{', '.join(words)}], umask: 022, env: {{ON: 1}}}}\n",
    )
    job = {
        "name": "010",
        "enabled": False,
        "schedule": None,
        "tags": ["off"],
        "start_at": "2026-01-01T09:00:00",
        "retry": {"max": 2, "on": ["failed"]},
        "timeout": 30,
        "action": {"kind": "command", "argv": words, "umask": "022", "env": {"ON": "1"}},
    }
    assert file.body == {"owner": "007", "jobs": [job]}
    assert file.warnings == []


def test_data_keeps_the_meaning_of_yaml_with_a_warning(read):
    file = read("a.yaml", "- data: {country: NO, zip: 01234, at: 12:30, on: true, n: 5, s: 'NO'}")
    data = {"country": False, "zip": 668, "at": 750, "on": True, "n": 5, "s": "NO"}
    assert file.body["jobs"] == [{"data": data}]
    assert [one.split("line 1: ")[1].split(";")[0] for one in file.warnings] == [
        "`country: NO` is read as false",
        "`zip: 01234` is read as 668",
        "`at: 12:30` is read as 750",
    ]


def test_a_merged_key_can_be_replaced(read):
    file = read("a.yaml", "- &a {name: a, timeout: 1}\n- {<<: [*a, {timeout: 2}], name: b}")
    assert file.body["jobs"][1] == {"name": "b", "timeout": 1}


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-32"])
@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("a.toml", "[[jobs]]\r\nretry = 3\r\naction.env = {A = 80, B = 1.10, C = true}\r\n"),
        ("a.yaml", "- retry: 3\r  action: {env: {A: 80, B: 1.10, C: true}}\r"),
        ("a.json", '[{"retry": 3, "action": {"env": {"A": 80, "B": 1.10, "C": true}}}]'),
    ],
)
def test_short_forms_in_every_format_and_encoding(read, name, text, encoding):
    job = {"retry": {"max": 3}, "action": {"env": {"A": "80", "B": "1.10", "C": "true"}}}
    assert read(name, text, encoding).body == {"jobs": [job]}


def test_defaults_fill_what_a_job_leaves_out(read):
    text = (
        "defaults: {timeout: 5, retry: {delay: 9}, action: {env: {A: 1, B: 2}}}\njobs:\n"
        "- {retry: 3, action: {kind: command, env: {B: 3}}}\n"
        "- {timeout: null, action: {kind: http}}\n"
    )
    command = {"kind": "command", "env": {"A": "1", "B": "3"}}
    assert read("a.yaml", text).body["jobs"] == [
        {"timeout": 5, "retry": {"max": 3, "delay": 9}, "action": command},
        {"retry": {"delay": 9}, "action": {"kind": "http"}},
    ]


def test_lines_of_toml(read):
    text = (
        '[defaults]\ntimeout = 1\n[[jobs]] # [x]\nname = "a"\ndescription = """\n[[jobs]]\n"""\n'
        'start = 2026-01-01 09:00:00\n[[jobs]]\nname = "b"\n[jobs.action]\n"argv" = [\n"a",\n3]\n'
    )
    file = read("a.toml", text)
    assert file.place(1, ("action", "argv", "1")) == "a.toml, line 14: job `b`"
    assert file.place(1, ("timeout",)) == "a.toml, line 2: job `b`"
    assert file.place(1, ("schedule",)) == "a.toml, line 9: job `b`"


@pytest.fixture
def apply(cli, tmp_path):
    def apply(*jobs):
        listed = "".join(f"- {{{job}, {RUN}}}\n" for job in jobs)
        (tmp_path / "a.yaml").write_text(f"owner: shop\njobs:\n{listed}")
        return cli("apply", "-f", "a.yaml", "-o", "table")

    return apply


def stored(cli):
    assert cli("job", "list", "--json") == 0
    return {job["name"]: job for job in json.loads(cli.out)["data"]}


@pytest.mark.slow
def test_an_error_names_file_line_and_key_and_nothing_is_applied(cli, apply):
    assert apply("name: a, data: NO", "name: b, overlap: never") == 2
    assert "a.yaml, line 4: job `b`: overlap" in cli.err
    assert "warning: a.yaml, line 3: `data: NO` is read as false" in cli.err
    assert stored(cli) == {}


@pytest.mark.slow
def test_renamed_jobs_keep_their_identity(cli, apply):
    assert apply("name: a", "name: b, then: [{job: a}]") == 0
    before = stored(cli)
    assert apply("name: x, renamed_from: a", "name: b, then: [{job: a}]") == 2
    assert "line 4: job `b`: then" in cli.err
    assert apply("name: x, renamed_from: a", "name: y, renamed_from: a", "name: b") == 2
    assert apply("name: x, renamed_from: a", "name: a", "name: b") == 2
    assert apply("name: b, renamed_from: a") == 2
    renamed = ("name: x, renamed_from: a", "name: y, renamed_from: b, then: [{job: x}]")
    assert apply(*renamed) == 0, cli.err
    assert "0 added, 2 changed, 0 removed" in cli.out
    ids = {name: job["id"] for name, job in stored(cli).items()}
    assert ids == {"x": before["a"]["id"], "y": before["b"]["id"]}
    assert apply(*renamed, "name: z, renamed_from: unknown") == 0
    assert "1 added, 0 changed, 0 removed, 2 unchanged" in cli.out


@pytest.mark.slow
def test_the_time_zone_of_the_server_is_the_default(cli, apply, tmp_path, monkeypatch):
    monkeypatch.setenv("EVERBELL_SERVER_TIMEZONE", "Asia/Tokyo")
    assert apply("name: a", "name: b, timezone: UTC") == 0, cli.err
    assert cli("job", "create", "c", "--", "true") == 0
    zones = {name: job["timezone"] for name, job in stored(cli).items()}
    assert zones == {"a": "Asia/Tokyo", "b": "UTC", "c": "Asia/Tokyo"}
    assert cli("job", "create", "d", "--at", "tomorrow 09:00", "--", "true") == 0, cli.err
    assert stored(cli)["d"]["next_run"].endswith("T00:00:00Z")
    assert cli("export", "--format", "yaml") == 0
    (tmp_path / "all.yaml").write_text(cli.out)
    assert cli("apply", "-f", "all.yaml", "--plan", "--take-over") == 0, cli.out
    monkeypatch.setenv("EVERBELL_SERVER_TIMEZONE", "Asia/Tokio")
    assert cli("job", "list") == 2
    assert "`server.timezone`" in cli.err


@pytest.mark.parametrize(
    ("name", "text", "where"),
    [
        ("a.json", '[{"name": "a",\n"timeout": NaN}]', "line 2: job `a`: timeout"),
        ("a.json", '[{"name": "a",\n"retry": {"delay": Infinity}}]', "job `a`: retry.delay"),
        ("a.json", '[{"name": "a",\n"data": [1, -1e999]}]', "line 2: job `a`: data.1"),
        ("a.yaml", "- name: a\n  timeout: .nan", "line 2: job `a`: timeout"),
        ("a.yaml", "defaults:\n  timeout: .inf\njobs: [{name: a}]", "line 2: job `a`: timeout"),
        ("a.toml", '[[jobs]]\nname = "a"\ntimeout = nan', "line 3: job `a`: timeout"),
    ],
)
def test_a_number_that_is_not_finite_is_refused(read, name, text, where):
    with pytest.raises(UsageError, match=f"{where} must be a finite number"):
        read(name, text)


def test_nan_can_be_the_text_of_a_variable(read):
    [job] = read("a.toml", "[[jobs]]\naction.env.A = nan").body["jobs"]
    assert job["action"]["env"] == {"A": "nan"}


@pytest.mark.parametrize("number", ["NaN", "-Infinity", "1e999"])
def test_json_in_other_commands_has_only_finite_numbers(number):
    with pytest.raises(UsageError, match=f"--data contains {number}"):
        read_json(f'{{"a": {number}}}', "--data")


@pytest.mark.parametrize(("kind", "args"), [("python", [7, False]), ("script", ["7", "false"])])
def test_yaml_is_read_by_the_kind_in_the_defaults(read, kind, args):
    text = f"jobs:\n- action: {{args: [7, false]}}\ndefaults:\n  action: {{kind: {kind}}}"
    [job] = read("a.yaml", text).body["jobs"]
    assert job["action"]["args"] == args


def test_a_list_on_stdin_is_read_as_json(monkeypatch):
    jobs = [{"name": "a", "data": [1e-07, "\U0001f514"]}]
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(json.dumps(jobs).encode())))
    assert read_job_file("-").body["jobs"] == jobs


@pytest.mark.parametrize("value", ["!!bool x", "!!timestamp x", "!!int ''", r'"\ud83d"'])
def test_a_value_that_cannot_be_read_is_refused(read, value):
    with pytest.raises(UsageError, match=r"a\.yaml"):
        read("a.yaml", f"- data: {value}")


@pytest.mark.parametrize(
    ("kind", "warning"), [("command", "no job gets"), ("python", "as a string"), ("script", "")]
)
def test_default_args_without_a_kind_warn_if_dropped_or_changed(read, kind, warning):
    text = f"defaults:\n  action:\n    args: [5]\njobs:\n- action:\n    kind: {kind}\n"
    warnings = read("a.yaml", text).warnings
    assert bool(warnings) == bool(warning)
    assert warning in "".join(warnings)
