"""`everbell apply --schema` accepts the files that Everbell accepts, and finds slips."""

import json
import re
from pathlib import Path

import pytest
from jsonschema import Draft202012Validator

from everbell.cli.files.job_file.syntax import parse

DOCS = Path(__file__).parents[4] / "docs"
WRITTEN_FILE = re.compile(r"\$ cat > (\S+\.(?:ya?ml|toml)) <<'?(\w+)'?\n(.*?)\n\2\n", re.DOTALL)


@pytest.fixture
def validator(bare_cli):
    assert bare_cli("apply", "--schema") == 0
    schema = json.loads(bare_cli.out)
    Draft202012Validator.check_schema(schema)
    return Draft202012Validator(schema)


def test_the_job_files_of_the_manual_are_valid(validator):
    count = 0
    for page in DOCS.rglob("*.md"):
        for name, _, text in WRITTEN_FILE.findall(page.read_text()):
            if re.search(r"^(jobs:|\[\[jobs\]\])", text, re.MULTILINE):
                Path(name).write_text(text)
                validator.validate(parse(name).tree)
                count += 1
    assert count >= 2


def test_an_export_is_valid(cli, validator):
    options = ["--every", "5m", "--retries", "2", "--timeout", "1m", "--start-at", "2090-01-01"]
    assert cli("job", "create", "a", *options, "--env", "A=1", "--", "true") == 0
    assert cli("job", "create", "b", "--needs", "a", "--http", "https://example.com/") == 0
    assert cli("alert", "create", "ops", "--to", "https://example.com/hook") == 0

    assert cli("export", "--format", "json") == 0

    validator.validate(json.loads(cli.out))


@pytest.mark.parametrize(
    ("fields", "is_valid"),
    [
        ({"needs": ["a"], "misfire": "all", "retry": 3, "timeout": "5m"}, True),
        ({"needs": "a", "timezone": None, "action": {"env": {"PORT": 80}}}, True),
        ({"shedule": "@daily"}, False),
        ({"misfire": "every"}, False),
        ({"owner": "shop"}, False),
        ({"action": {"kind": "command", "url": "https://example.com/"}}, False),
    ],
)
def test_a_job_is_judged_as_apply_judges_it(validator, fields, is_valid):
    assert validator.is_valid({"jobs": [{"name": "b", **fields}]}) is is_valid
