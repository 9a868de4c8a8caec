"""A secret key that ends in a line end can't move to a file, because a file's value is trimmed."""

from pathlib import Path

import pytest

from support.processes import program

KEY = "a key from a Kubernetes secret\n"


def move_key_to_file(monkeypatch, path: Path):
    path.write_text(KEY)
    monkeypatch.delenv("EVERBELL_SECRET_KEY")
    monkeypatch.setenv("EVERBELL_SECRET_KEY_FILE", str(path))


@pytest.fixture
def node(new_node, monkeypatch, tmp_path):
    """A node whose database was created with the key in the variable. The key is now in a file."""
    monkeypatch.setenv("EVERBELL_SECRET_KEY", KEY)
    made = new_node()
    move_key_to_file(monkeypatch, tmp_path / "key")
    return made


def test_the_node_starts_after_following_the_hint(node, monkeypatch):
    refusal = program.run(["start"], node.directory).stderr
    advice = "unset EVERBELL_SECRET_KEY_FILE, and put the key with its line end"
    assert f"{advice} into EVERBELL_SECRET_KEY" in refusal

    monkeypatch.delenv("EVERBELL_SECRET_KEY_FILE")
    monkeypatch.setenv("EVERBELL_SECRET_KEY", KEY)
    node.start()

    assert node.call("GET", "/api/v1/jobs")[0] == 200
