"""No output has the password of a database's URL, however the URL is spelled."""

import json
import re
import socket

import pytest

from everbell.config.passwords import without_password
from everbell.config.secrets import load_secrets, remember_database

# Each part of a password that a parser could take for something else contains this word.
WORD = "hunter"
SEPARATORS = ("", "@", "/", "#", "?", ":", "&", "%40", "=", " ", ",", "'", "\n", "://", "]")
PASSWORDS = [f"{WORD}{separator}{WORD}" for separator in SEPARATORS]
SPELLINGS = (
    "postgresql://ann:{password}@{host}/db",
    "postgresql://ann@corp:{password}@{host}/db",
    "postgresql://ann:{password}",
    "postgresql://{host}/db?password={password}",
    "postgresql://{host}/db?sslmode=disable&sslpassword={password}&user=ann",
    "postgresql://ann:{password}@{host}/db?pass%77ord={password}",
    "postgresql://{host}/db&password={password}",
    "postgresql://{host}/db?connect_timeout=1;PASSWORD={password}",
    "postgresql+psycopg://ann:{password}@{host}/db",
    "jdbc:postgresql://{host}/db?user=ann&password={password}",
    '"postgresql://ann:{password}@{host}/db"',
    "postgresql:/ann:{password}@{host}/db",
    "postgresql%3A%2F%2Fann%3A{password}%40db",
    "ann:{password}@{host}/db",
    "host=db password = '{password}' dbname=db",
    "Server=db;Pwd={password};Database=db",
    "rqlite://ann:{password}@{host},{host}",
    "rqlite://ann:{password}",
    "rqlite://{host}?password={password}",
    "redis://:{password}@{host}/0",
    "redis://{password}@{host}",
    "rediss://{host}?password={password}",
    "unix:///absent/redis.sock?password={password}",
)


@pytest.fixture
def host():
    """An address that refuses connections."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{reserved.getsockname()[1]}"


def spelled(spelling, passwords, host):
    if spelling.endswith(":{password}"):
        # Without a host, an `@` would make it a valid URL with a shorter password.
        passwords = [password for password in passwords if "@" not in password]
    if "//{password}" in spelling:
        # A colon would make its first part the name of a user.
        passwords = [password for password in passwords if ":" not in password]
    return [spelling.format(password=password, host=host) for password in passwords]


def test_no_spelling_keeps_a_part_of_its_password():
    urls = [url for spelling in SPELLINGS for url in spelled(spelling, PASSWORDS, "db:5432")]
    for url in urls:
        assert WORD not in without_password(url), url


@pytest.mark.parametrize(
    "url",
    [
        "postgresql://ann@db:5432,[::1]:5433/jobs?sslmode=require&passfile=/etc/pgpass",
        "postgresql://ann:***@db/jobs",
        "postgresql:///jobs?password=***&host=/run/postgresql",
        "sqlite:////srv/a:b@c.db",
        "memory:",
        "localhost:6379",
    ],
)
def test_the_rest_of_a_url_stays_readable(url):
    assert without_password(url.replace("***", WORD)) == url


@pytest.mark.parametrize("spelling", SPELLINGS)
def test_no_command_prints_a_password(cli, host, spelling):
    setting = "redis.addr" if spelling.startswith(("redis", "unix")) else "database.url"
    for url in spelled(spelling, (WORD, f"{WORD}@{WORD}", f"{WORD}/{WORD}"), host):
        commands = [("config", "show", "--json", "--set", f"{setting}={url}")]
        if spelling.startswith("postgres"):
            commands.append(("migrate", "--plan", "--from", url))
        for command in commands:
            cli(*command)
            assert WORD not in cli.out + cli.err, command


def test_a_password_after_the_path_of_a_socket_does_not_reach_the_driver(cli, monkeypatch):
    monkeypatch.setenv("EVERBELL_REDIS_ADDR", f"unix:///absent/redis.sock?password={WORD}")
    cli("doctor")
    assert "redis.addr" in cli.out
    assert WORD not in cli.out + cli.err


def test_a_url_in_the_wrong_place_is_not_repeated(cli, host, tmp_path):
    url = f"postgresql://ann:{WORD}@{host}/db"
    for command in (
        (url,),
        ("migrate", url),
        ("config", "show", "--set", url),
        ("config", "show", "--set", f"{url}?sslmode=require"),
    ):
        assert cli(*command) == 2
        assert WORD not in cli.err, command
    for line in (f'database = "{url}"', f'database.url = ["{url}"]', f'database.tls = "{url}"'):
        (tmp_path / "everbell.toml").write_text(line)
        assert cli("config", "show") == 2
        assert WORD not in cli.err, line


def test_a_database_that_an_earlier_release_recorded_with_its_password_is_known(cli, tmp_path):
    url = f"postgresql://db/jobs?password={WORD}"
    secrets_file = tmp_path / ".everbell"
    content = json.loads(secrets_file.read_text())
    secrets_file.write_text(json.dumps(content | {"databases": {url: "first"}}))

    assert load_secrets(tmp_path).database_id(url) == "first"
    assert remember_database(tmp_path, url, "second") == "first"
    assert remember_database(tmp_path, url, "second") == "second"

    secrets_file.write_text(json.dumps(content | {"databases": {url: "first"}}))
    (tmp_path / "everbell.toml").write_text("")
    (tmp_path / "everbell.db").unlink()
    assert cli("job", "list") == 2
    assert re.search(r"the node here last used \S+password=\*\*\*", cli.err)
