"""Files of jobs mean what people typed.

``read`` only parses a file. ``apply`` runs `everbell apply` on a YAML file that has one line for
each job, beginning at line 3.
"""

import io
import json

import pytest

from everbell.cli.files.job_file.body import read_job_file
from everbell.cli.messages import EXIT_USAGE
from everbell.cli.values import read_json
from everbell.domain.errors import UsageError

ACTION = "action: {kind: command, argv: [cat]}"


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
        ("a.json", '{"jobs": [\n{"name": "a",\n"n\\u0061me": "b"}]}'),
    ],
    ids=["plain", "quoted in data", "escaped in JSON"],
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
        ("a.yaml", "timezone: UTC", "in `defaults`"),
        ("a.toml", "", "contains no jobs"),
    ],
)
def test_a_refusal_names_the_cause(read, name, text, cause):
    with pytest.raises(UsageError) as caught:
        read(name, text)

    assert cause in f"{caught.value.message} {caught.value.hint}"


def test_json_with_a_comma_after_the_last_item_reads_like_clean_json(read):
    clean = read("a.json", '[\n{"name": "a", "tags": ["x"]}\n]')

    with_commas = read("a.json", '[\n{"name": "a", "tags": ["x",],},\n]')

    assert with_commas.body == clean.body


def test_text_fields_stay_as_typed(read):
    """Plain YAML would read these strings as booleans, numbers, dates and so on."""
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
    """YAML reads 01234 as an octal number, and 12:30 in base 60."""
    file = read("a.yaml", "- data: {country: NO, zip: 01234, at: 12:30, on: true, n: 5, s: 'NO'}")

    data = {"country": False, "zip": 668, "at": 750, "on": True, "n": 5, "s": "NO"}
    without_place_and_advice = [one.split("line 1: ")[1].split(";")[0] for one in file.warnings]
    assert file.body["jobs"] == [{"data": data}]
    assert without_place_and_advice == [
        "`country: NO` is read as false",
        "`zip: 01234` is read as 668",
        "`at: 12:30` is read as 750",
    ]


def test_a_merged_key_can_be_replaced(read):
    file = read("a.yaml", "- &a {name: a, timeout: 1}\n- {<<: [*a, {timeout: 2}], name: b}")

    assert file.body["jobs"][1] == {"name": "b", "timeout": 1}  # the first merged timeout wins


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-32"])
@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("a.toml", "[[jobs]]\r\nretry = 3\r\naction.env = {A = 80, B = 1.10, C = true}\r\n"),
        ("a.yaml", "- retry: 3\r  action: {env: {A: 80, B: 1.10, C: true}}\r"),
        ("a.json", '[{"retry": 3, "action": {"env": {"A": 80, "B": 1.10, "C": true}}}]'),
    ],
)
def test_short_forms_are_expanded_in_every_format_and_encoding(read, name, text, encoding):
    file = read(name, text, encoding)

    job = {"retry": {"max": 3}, "action": {"env": {"A": "80", "B": "1.10", "C": "true"}}}
    assert file.body == {"jobs": [job]}


def test_defaults_fill_what_a_job_leaves_out(read):
    text = (
        "defaults: {timeout: 5, retry: {delay: 9}, action: {env: {A: 1, B: 2}}}\njobs:\n"
        "- {retry: 3, action: {kind: command, env: {B: 3}}}\n"
        "- {timeout: null, action: {kind: http}}\n"
    )

    command_job, http_job = read("a.yaml", text).body["jobs"]

    command = {"kind": "command", "env": {"A": "1", "B": "3"}}
    assert command_job == {"timeout": 5, "retry": {"max": 3, "delay": 9}, "action": command}
    assert http_job == {"retry": {"delay": 9}, "action": {"kind": "http"}}


@pytest.mark.parametrize(
    ("field", "place"),
    [
        pytest.param(("action", "argv", "1"), "a.toml, line 14: job `b`", id="item of a list"),
        pytest.param(("timeout",), "a.toml, line 2: job `b`", id="from the defaults"),
        pytest.param(("schedule",), "a.toml, line 9: job `b`", id="not set"),
    ],
)
def test_the_place_of_a_field_in_toml_is_its_line_or_that_of_its_job(read, field, place):
    lines = [
        "[defaults]",
        "timeout = 1",  # line 2
        "[[jobs]] # [x]",
        'name = "a"',
        'description = """',
        "[[jobs]]",  # only a part of the description
        '"""',
        "start = 2026-01-01 09:00:00",
        "[[jobs]]",  # line 9: the job with index 1
        'name = "b"',
        "[jobs.action]",
        '"argv" = [',
        '"a",',
        "3]",  # line 14
    ]

    file = read("a.toml", "\n".join(lines) + "\n")

    assert file.place(1, field) == place


@pytest.fixture
def apply(cli, tmp_path):
    def apply(*jobs):
        listed = "".join(f"- {{{job}, {ACTION}}}\n" for job in jobs)
        (tmp_path / "a.yaml").write_text(f"owner: shop\njobs:\n{listed}")
        return cli("apply", "-f", "a.yaml", "-o", "table")

    return apply


def stored(cli, field):
    """Return a field of each stored job, by the job's name."""
    assert cli("job", "list", "--json") == 0
    return {job["name"]: job[field] for job in json.loads(cli.out)["data"]}


@pytest.mark.slow
def test_an_error_names_file_line_and_key_and_nothing_is_applied(cli, apply):
    assert apply("name: a, data: NO", "name: b, overlap: never") == EXIT_USAGE

    assert "a.yaml, line 4: job `b`: overlap" in cli.err
    assert "warning: a.yaml, line 3: `data: NO` is read as false" in cli.err
    assert stored(cli, "id") == {}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("jobs", "error"),
    [
        (["name: x, renamed_from: a", "name: b, then: [{job: a}]"], "line 4: job `b`: then"),
        (
            ["name: x, renamed_from: a", "name: y, renamed_from: a", "name: b"],
            "is also the earlier name of `x`",
        ),
        (["name: x, renamed_from: a", "name: a", "name: b"], "names another job of the file"),
        (["name: b, renamed_from: a"], "names a job, but `b` exists too"),
    ],
    ids=["old name in a chain", "renamed twice", "old name still listed", "new name is taken"],
)
def test_an_inconsistent_rename_is_refused(cli, apply, jobs, error):
    assert apply("name: a", "name: b, then: [{job: a}]") == 0
    ids_before = stored(cli, "id")

    assert apply(*jobs) == EXIT_USAGE

    assert error in cli.err
    assert stored(cli, "id") == ids_before


@pytest.mark.slow
def test_renamed_jobs_keep_their_identity(cli, apply):
    assert apply("name: a", "name: b, then: [{job: a}]") == 0
    ids_before = stored(cli, "id")
    renamed = ("name: x, renamed_from: a", "name: y, renamed_from: b, then: [{job: x}]")

    assert apply(*renamed) == 0, cli.err
    assert "0 added, 2 changed, 0 removed" in cli.out
    assert stored(cli, "id") == {"x": ids_before["a"], "y": ids_before["b"]}

    # An earlier name that no job has is ignored, so the file can be applied again.
    assert apply(*renamed, "name: z, renamed_from: unknown") == 0
    assert "1 added, 0 changed, 0 removed, 2 unchanged" in cli.out


@pytest.fixture
def jobs_in_tokyo(cli, apply, monkeypatch):
    """The server's zone is Tokyo. Only the job `b` names another zone."""
    monkeypatch.setenv("EVERBELL_SERVER_TIMEZONE", "Asia/Tokyo")
    assert apply("name: a", "name: b, timezone: UTC") == 0, cli.err
    assert cli("job", "create", "c", "--", "true") == 0


@pytest.mark.slow
def test_the_time_zone_of_the_server_is_the_default(cli, jobs_in_tokyo):
    assert stored(cli, "timezone") == {"a": "Asia/Tokyo", "b": "UTC", "c": "Asia/Tokyo"}


@pytest.mark.slow
def test_a_local_time_is_in_the_zone_of_the_server(cli, jobs_in_tokyo):
    assert cli("job", "create", "d", "--at", "tomorrow 09:00", "--", "true") == 0, cli.err

    assert stored(cli, "next_run")["d"].endswith("T00:00:00Z")  # Tokyo is at UTC+9


@pytest.mark.slow
def test_an_export_plans_no_change_on_its_own_server_in_tokyo(cli, jobs_in_tokyo, tmp_path):
    assert cli("job", "create", "d", "--at", "tomorrow 09:00", "--", "true") == 0, cli.err
    assert cli("export", "--format", "yaml") == 0
    (tmp_path / "all.yaml").write_text(cli.out)

    assert cli("apply", "-f", "all.yaml", "--plan", "--take-over") == 0, cli.out


@pytest.mark.slow
def test_a_misspelled_time_zone_of_the_server_is_refused(cli, monkeypatch):
    monkeypatch.setenv("EVERBELL_SERVER_TIMEZONE", "Asia/Tokio")

    assert cli("job", "list") == EXIT_USAGE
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


@pytest.mark.parametrize(
    "text",
    [
        '# ours: all\nformat_version = 1\n[[jobs]]\nname = "a"',
        '[[jobs]]\nname = "a"',
        "# x = 1\njobs:\n- name: a",
        "- name: a",
        "[{name: a}]",
        "{jobs: [{name: a}]}",
        '{\n\t"jobs": [{"name": "a"}]\n}',
    ],
)
def test_stdin_can_have_any_format(monkeypatch, text):
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(text.encode())))

    [job] = read_job_file("-").body["jobs"]

    assert job["name"] == "a"


def test_a_list_on_stdin_is_read_as_json(monkeypatch):
    jobs = [{"name": "a", "data": [1e-07, "\U0001f514"]}]  # YAML would misread both values
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(json.dumps(jobs).encode())))

    assert read_job_file("-").body["jobs"] == jobs


@pytest.mark.parametrize("value", ["!!bool x", "!!timestamp x", "!!int ''", r'"\ud83d"'])
def test_a_value_that_cannot_be_read_is_refused(read, value):
    with pytest.raises(UsageError, match=r"a\.yaml"):
        read("a.yaml", f"- data: {value}")


DEFAULT_ARGS = "defaults:\n  action:\n    args: [5]\njobs:\n- action:\n    kind: {kind}\n"


@pytest.mark.parametrize(
    ("kind", "warning"), [("command", "no job gets"), ("python", "as a string")]
)
def test_default_args_without_a_kind_warn_if_dropped_or_changed(read, kind, warning):
    file = read("a.yaml", DEFAULT_ARGS.format(kind=kind))

    assert warning in "".join(file.warnings)


def test_default_args_without_a_kind_suit_a_script(read):
    file = read("a.yaml", DEFAULT_ARGS.format(kind="script"))

    assert file.warnings == []
