"""The ways forward after a second rotation was refused."""

import json
import re
import shlex


def data(cli, *words):
    assert cli(*words, "-o", "json") == 0, cli.err
    return json.loads(cli.out)["data"]


def advised(cli):
    return shlex.split(re.search("`everbell ([^`]+)`", cli.err)[1])


def test_a_key_whose_new_secret_was_lost_gets_a_twin(cli):
    key = data(cli, "credential", "create", "--scope", "run", "--project", "default")
    data(cli, "credential", "rotate", key["api_key"])
    assert cli("credential", "rotate", key["api_key"]) != 0

    twin = data(cli, *advised(cli))

    assert twin["scopes"] == key["scopes"]
    assert twin["project_id"] == key["project_id"]


def test_a_lost_signing_secret_is_read_again(cli):
    first = data(cli, "project", "rotate-secret", "default")
    assert cli("project", "rotate-secret", "default") != 0

    assert data(cli, *advised(cli)) == first
