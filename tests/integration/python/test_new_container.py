"""A new container needs only the volume with its database."""

import os
import shutil
from pathlib import Path

import pytest

from everbell import Everbell
from everbell.config.secrets import read_secrets_file
from everbell.domain.errors import ConfigError, DatabaseMissing, StoreError
from support.callers.cli import everbell

pytestmark = pytest.mark.slow


@pytest.fixture
def volume(tmp_path, monkeypatch):
    (tmp_path / "data").mkdir()
    monkeypatch.setenv("EVERBELL_DATABASE_URL", f"sqlite:///{tmp_path}/data/jobs.db")
    return tmp_path / "data"


@pytest.fixture
def new_container(tmp_path, monkeypatch, volume):
    def replace_directory():
        shutil.rmtree(tmp_path / "app", ignore_errors=True)
        (tmp_path / "app").mkdir()
        monkeypatch.chdir(tmp_path / "app")

    replace_directory()
    return replace_directory


async def runs_a_job(**options):
    app = Everbell("shop", **options)
    job = app.add(Path.cwd().exists, name="look")
    async with app.running():
        return await (await job.run_now()).result(60)


def command(*words):
    done = everbell(Path.cwd(), os.environ, *words)
    assert done.returncode == 0, done.stderr
    return done.stdout


def keys_in(directory):
    return [read_secrets_file(path) for path in directory.glob(".everbell*.key")]


async def test_nodes_and_commands_find_the_key_in_the_volume(new_container, volume):
    assert await runs_a_job()
    assert keys_in(volume) == [read_secrets_file(Path(".everbell"))]

    new_container()

    assert await runs_a_job()
    assert "look" in command("job", "list")
    assert not Path(".everbell").exists()


@pytest.mark.parametrize("is_first_container", [True, False])
@pytest.mark.parametrize("options", [(), ("--leaked", "--yes")])
async def test_a_changed_key_reaches_the_volume(new_container, volume, options, is_first_container):
    await runs_a_job()
    old = keys_in(volume)
    if not is_first_container:
        new_container()

    command("secret", "rekey", *options)

    assert keys_in(volume)[0].keys_of_values != old[0].keys_of_values
    new_container()
    assert await runs_a_job()


async def test_two_databases_in_one_volume_keep_their_own_keys(new_container, volume):
    for name in ("a", "b", "a", "b"):
        new_container()
        assert await runs_a_job(database=f"sqlite:///../data/{name}.db")

    assert len({secrets.key for secrets in keys_in(volume)}) == 2


async def test_a_lost_database_is_noticed_in_a_new_container(new_container, volume):
    await runs_a_job()
    for path in volume.glob("jobs.db*"):
        path.unlink()
    new_container()

    with pytest.raises(DatabaseMissing):
        await runs_a_job()


async def test_a_start_without_the_volume_creates_no_key(new_container, volume):
    volume.rmdir()
    with pytest.raises(StoreError, match="data"):
        await runs_a_job()
    volume.mkdir()
    await runs_a_job()

    new_container()

    assert await runs_a_job()


@pytest.mark.parametrize("source", ["variable", "configuration", "earlier key"])
async def test_the_key_stays_out_of_the_volume(new_container, volume, monkeypatch, source):
    if source == "variable":
        monkeypatch.setenv("EVERBELL_SECRET_KEY", "ab" * 32)
    elif source == "configuration":
        Path("everbell.toml").touch()
    else:
        command("credential", "init", "--generate")

    assert await runs_a_job()

    assert keys_in(volume) == []


@pytest.mark.parametrize(
    "text",
    [
        "web_server: {port: 5050}\ntasks: {}\nschedules: []\n",
        "tasks:\n  news: {rss: feed}\n",
        "port: 80\ntitle: Shop\ntheme: dark\n",
        "templates: !include templates.yml\nfeeds: {}\n",
        "server: {host: a, port: 80}\ndebug: true\napp_title: Shop\n",
    ],
)
async def test_the_config_file_of_another_program_is_ignored(new_container, text):
    Path("config.yml").write_text(text)

    assert await runs_a_job()


@pytest.mark.parametrize(
    "text",
    [
        "Prot: 9090\n",
        "database: {uri: a}\n",
        "Port: 9090\nHots: a\n",
        "sever: {port: 9090}\n",
        "server: {prot: 9090}\n",
        "server: {port: 9090}\ncolour: red\n",
        "server:\n  port: [\n",
    ],
)
async def test_our_config_file_with_a_mistake_is_refused(new_container, text):
    Path("config.yml").write_text(text)

    with pytest.raises(ConfigError, match=r"config\.yml"):
        await runs_a_job()


async def test_init_names_the_key_in_the_volume(new_container, volume):
    assert await runs_a_job()
    [key_file] = volume.glob(".everbell*.key")
    new_container()

    done = everbell(Path.cwd(), os.environ, "init")

    assert f"kept {key_file}" in done.stderr + done.stdout
