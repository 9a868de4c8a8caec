"""``everbell node join``, up to the start of the node."""

import pytest

from everbell.config.loader import load_settings
from support.callers.cli import everbell

ENV = {"EVERBELL_SECRET_KEY": "k" * 32}
JOIN = ("node", "join", "a:7071,b:7071", "c:7071", "--address", "d:7071")


@pytest.fixture(autouse=True)
def started(monkeypatch):
    found = []
    monkeypatch.setattr("everbell.cli.cluster.serve", lambda loaded: found.append(loaded.settings))
    return found


@pytest.mark.parametrize("text", ["", "[node]\nlease = 9", "[cluster] # ours\nport = 9"])
def test_the_addresses_are_stored_for_the_next_start(tmp_path, started, text):
    if text:
        (tmp_path / "everbell.toml").write_text(text)
    for _ in range(2):
        assert everbell(tmp_path, ENV, *JOIN).returncode == 0
    stored = load_settings(None, ENV, cwd=tmp_path).settings
    assert stored.cluster.members == ("a:7071", "b:7071", "c:7071", "d:7071")
    assert started == [stored, stored]


@pytest.mark.parametrize(
    ("files", "words", "said"),
    [
        ({"config.yml": "Port: 1"}, JOIN, "is not TOML"),
        ({"everbell.toml": "[cluster]\nmembers = ['x:1']\naddress = 'x:1'"}, JOIN, "already has"),
        ({"everbell.db": "jobs"}, JOIN, "would no longer run"),
        ({}, ("node", "join", "d:1", "--address", "d:1"), "only this machine"),
        ({}, ("node", "join", "a", "--address", "d:1"), "HOST:PORT"),
    ],
)
def test_a_refusal_changes_nothing(tmp_path, files, words, said):
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    done = everbell(tmp_path, ENV, *words)
    assert done.returncode == 2, done.stderr
    assert said in done.stderr, done.stderr
    assert {path.name: path.read_text() for path in tmp_path.iterdir()} == files


def test_it_needs_the_secrets_of_the_cluster(tmp_path):
    assert "copy the .everbell file" in everbell(tmp_path, {}, *JOIN).stderr
