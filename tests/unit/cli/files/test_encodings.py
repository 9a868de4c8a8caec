"""A file means the same in each encoding of Unicode, such as the UTF-16 of PowerShell's `>`."""

import json

import pytest

from everbell.config.agent_file import read_agent_file
from everbell.config.loader import load_settings
from everbell.config.secrets import load_secrets
from everbell.config.template import write_cluster
from everbell.domain.errors import ConfigError

KEY = "a key for the café"


@pytest.fixture(params=["utf-8-sig", "utf-16", "utf-16-le", "utf-32"])
def save(request, tmp_path):
    def save(name, text):
        (tmp_path / name).write_text(text, encoding=request.param, newline="\r\n")
        return tmp_path / name

    return save


def test_settings_are_read(save, tmp_path):
    save("everbell.toml", "# café\n[server]\nport = 9377\n")

    assert load_settings(None, {}, cwd=tmp_path).settings.server.port == 9377


def test_settings_survive_an_added_cluster(save, tmp_path):
    path = save("everbell.toml", "# café\n[server]\nport = 9377\n")
    members = ("127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003")

    write_cluster(path, members, members[0])

    settings = load_settings(None, {}, cwd=tmp_path).settings
    assert settings.server.port == 9377
    assert tuple(settings.cluster.members) == members
    assert path.read_bytes().startswith("# café\n".encode())


def test_a_script_is_stored(cli, save):
    save("a.sh", "#!/bin/sh\necho café\n")

    assert cli("job", "create", "a", "--script", "a.sh") == 0

    assert cli("export", "--json") == 0
    [job] = json.loads(cli.out)["jobs"]
    assert job["action"]["text"] == "#!/bin/sh\necho café\n"


@pytest.mark.parametrize("password", ["x", "xy", "pässword"])
def test_a_mounted_password_is_read(save, tmp_path, password):
    env = {"EVERBELL_REDIS_PASSWORD_FILE": str(save("mounted", password))}

    assert load_settings(None, env, cwd=tmp_path).settings.redis.password == password


def test_a_mounted_password_with_a_nul_is_refused(save, tmp_path):
    env = {"EVERBELL_REDIS_PASSWORD_FILE": str(save("mounted", "pass\0word"))}

    with pytest.raises(ConfigError, match="PASSWORD_FILE contains a NUL character"):
        load_settings(None, env, cwd=tmp_path)


def test_the_secrets_of_a_node_are_read(save, tmp_path):
    save(".everbell", f'{{"secret_key": "{KEY}"}}\n')

    assert load_secrets(tmp_path).secret_key == KEY


def test_the_file_of_an_agent_is_read(save):
    path = save(".everbell-agent", '{"url": "https://example.com", "key": "k", "secret": "s"}\n')

    assert read_agent_file(path).secret == "s"
