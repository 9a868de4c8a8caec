"""Programs that share one database."""

import pytest

from everbell import Everbell


@pytest.fixture
def program(sqlite_file, tmp_path, monkeypatch):
    """Return a function that makes a program; each call stands for another process."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("EVERBELL_SECRET_KEY", "ab" * 32)

    def make(name="shop", settings=(), **options):
        quick = {"node.heartbeat": 0.1, "engine.poll": 0.1, "execution.shutdown_grace": 20}
        url = f"sqlite:///{sqlite_file}"
        return Everbell(name, database=url, settings=quick | dict(settings), **options)

    return make
