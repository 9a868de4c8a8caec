"""Nodes and `doctor` warn about the secret key that was committed in version 1.5."""

import hashlib

import msgspec
import pytest

from everbell import Everbell
from everbell.config import published_key
from everbell.config.secrets import Secrets, create_secrets
from support.callers.cli import everbell
from support.machines.clone import ROOT, git

KEY = "a stand-in for the published key"
WARNING = "the secret key is public"
ANY_PORT = {"EVERBELL_SERVER_PORT": "0"}


@pytest.fixture
def home(tmp_path, monkeypatch):
    """An empty working directory. ``KEY`` counts as published: the real key isn't in the tests."""
    monkeypatch.setattr(published_key, "KEY_SHA256", hashlib.sha256(KEY.encode()).hexdigest())
    monkeypatch.chdir(tmp_path)
    return tmp_path


@pytest.mark.requires("git-history")
def test_the_digest_is_that_of_the_committed_key():
    committed = git(ROOT, "show", "477198ba:.everbell")

    assert published_key.is_in_use(msgspec.json.decode(committed, type=Secrets))


async def test_a_node_warns_about_the_key_in_its_file(home, caplog):
    create_secrets(home, Secrets(secret_key=KEY))

    async with Everbell("shop").running():
        assert caplog.text.count(WARNING) == 1
        assert "`everbell secret rekey --leaked`" in caplog.text


async def test_a_node_warns_about_the_key_in_its_environment(home, caplog, monkeypatch):
    monkeypatch.setenv("EVERBELL_SECRET_KEY", KEY)

    async with Everbell("shop").running():
        assert WARNING in caplog.text


async def test_a_node_with_its_own_key_does_not_warn(home, caplog):
    async with Everbell("shop").running():
        assert WARNING not in caplog.text


def test_doctor_warns_about_the_key_in_the_environment(home):
    variables = ANY_PORT | {"EVERBELL_SECRET_KEY": KEY}

    assert WARNING in everbell(home, variables, "doctor").stdout


def test_doctor_warns_until_the_secret_key_itself_is_replaced(home):
    create_secrets(home, Secrets(secret_key=KEY))
    everbell(home, {}, "init").check_returncode()

    everbell(home, {}, "secret", "rekey").check_returncode()
    assert WARNING in everbell(home, ANY_PORT, "doctor").stdout

    everbell(home, {}, "secret", "rekey", "--leaked", "--yes").check_returncode()
    assert WARNING not in everbell(home, ANY_PORT, "doctor").stdout
