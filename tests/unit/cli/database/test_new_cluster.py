"""The first start of a cluster's member, in a directory that has been used before."""

import asyncio
from pathlib import Path

import pytest

from everbell.bootstrap import known_databases, left_behind, node_storage
from everbell.config.loader import load_settings
from everbell.config.secrets import Secrets, require_secrets
from everbell.domain.errors import ConfigError
from everbell.ports.job_filter import WHOLE
from everbell.stores.sqlite import SqliteStore


def configure_cluster():
    text = '[cluster]\nmembers = ["127.0.0.1:7071"]\naddress = "127.0.0.1:7071"\n'
    Path("everbell.toml").write_text(text)
    return load_settings(None, {})


@pytest.fixture
def start_member(monkeypatch):
    """Return a function that starts a member and lists its keys. A file stands in for rqlite."""

    async def open_file(_settings, _directory, *, create, upgrade, is_brief):
        return await SqliteStore.open(Path("cluster.db"), create=create, upgrade=upgrade)

    async def start(loaded):
        with monkeypatch.context() as patch:
            patch.setattr(known_databases, "open_store", open_file)
            async with node_storage.open_connections(loaded, require_secrets(".")) as (store, _):
                credentials, _ = await store.list_credentials(WHOLE)
        return [credential.name for credential in credentials]

    return lambda loaded: asyncio.run(start(loaded))


def test_the_cluster_takes_over_the_keys_of_an_unused_file(cli, start_member):
    assert cli("credential", "create", "--name", "ci") == 0

    assert "ci" in start_member(configure_cluster())


def test_the_cluster_stores_the_keys_that_were_drafted_for_it(bare_cli, start_member):
    loaded = configure_cluster()
    assert bare_cli("init") == 0, bare_cli.err
    assert bare_cli("credential", "create", "--name", "ci") == 0, bare_cli.err

    assert "ci" in start_member(loaded)
    assert require_secrets(".").credentials == ()


def test_a_new_cluster_may_not_leave_jobs_behind(cli):
    assert cli("job", "create", "invoice", "--every", "1h", "--", "true") == 0

    with pytest.raises(ConfigError, match="would have none of this node's jobs"):
        left_behind.refuse_founding(configure_cluster(), require_secrets("."))


def test_a_node_with_the_secrets_of_a_member_may_join(cli):
    assert cli("job", "create", "invoice", "--every", "1h", "--", "true") == 0
    copied = Secrets(secret_key="k" * 64, databases={"rqlite://127.0.0.1:9071": "an id"})

    left_behind.refuse_founding(configure_cluster(), copied)
