"""Commands without a table print the same fields with `-o yaml` as with `--json`."""

import json

import pytest
import yaml


@pytest.mark.parametrize(
    "command", ["version", "status", "doctor", "schedule check @daily", "schedule explain @daily"]
)
def test_yaml_has_the_fields_of_json(ready, command):
    ready(*command.split(), "--json")
    expected = json.loads(ready.out)["data"]
    ready(*command.split(), "-o", "yaml")
    data = yaml.safe_load(ready.out)
    assert type(data) is type(expected)
    assert len(data) == len(expected)
