"""The scopes that ``credential create`` gives a key."""

import json

import pytest


@pytest.mark.parametrize(
    ("options", "scopes"),
    [
        ((), ["read", "run", "write"]),
        (("--exec",), ["read", "run", "write", "exec"]),
        (("--scope", "write", "--exec"), ["write", "exec"]),
        (("--scope", "exec", "--exec"), ["exec"]),
    ],
)
def test_a_key_gets_exec_only_on_request(cli, options, scopes):
    assert cli("credential", "create", *options, "--json") == 0

    assert json.loads(cli.out)["data"]["scopes"] == scopes
