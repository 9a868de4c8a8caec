"""Commands without a table print the same fields with `-o yaml` as with `--json`."""

import json

import pytest
import yaml


def structure(value):
    """Replace each scalar with its type, because times differ between two calls of a command."""
    if isinstance(value, dict):
        return {key: structure(member) for key, member in value.items()}
    if isinstance(value, list):
        return [structure(member) for member in value]
    return type(value)


@pytest.mark.parametrize(
    "command", ["version", "status", "doctor", "schedule check @daily", "schedule explain @daily"]
)
def test_yaml_has_the_fields_of_json(cli, command):
    cli(*command.split(), "--json")
    expected = json.loads(cli.out)["data"]

    cli(*command.split(), "-o", "yaml")

    assert structure(yaml.safe_load(cli.out)) == structure(expected)
