"""The creators of API keys on the command line, and the keys that remain after a person."""

import json
import sqlite3
from contextlib import closing


def test_keys_show_their_creator_and_are_named_when_a_person_leaves(cli):
    assert cli("person", "invite", "ann", "--role", "admin") == 0
    assert cli("person", "list", "--json") == 0
    ann = json.loads(cli.out)["data"][0]["id"]
    ids = {}
    for name in ("ci", "deploy", "old", "own"):
        assert cli("credential", "create", "--name", name, "--json") == 0
        ids[name] = json.loads(cli.out)["data"]["id"]
    creators = [
        ("person", "ann", None, "password", str(ann), "ci"),
        ("key", "ci", ids["ci"], "", "", "deploy"),
        ("unknown", "", None, "", "", "old"),
    ]
    with closing(sqlite3.connect("everbell.db")) as db, db:
        db.executemany(
            "UPDATE credentials SET creator_kind = ?, creator_name = ?, creator_key_id = ?,"
            " creator_issuer = ?, creator_subject = ? WHERE name = ?",
            creators,
        )
    assert cli("credential", "list", "-o", "csv") == 0
    shown = [line.rpartition(",")[2] for line in cli.out.splitlines()[-4:]]
    assert shown[:3] == ["ann", f"key ci (id {ids['ci']})", "unknown"]
    assert shown[3].startswith("local")

    assert cli("credential", "revoke", "ci", "--yes") == 6  # `deploy` needs a choice
    assert cli("sign-in", "revoke", "ann") != 0  # she has no session
    without_session = cli.err
    assert cli("person", "remove", "ann", "--yes") == 6
    for text in (without_session, cli.err):
        assert "1 API key from ann still works" in text
        assert f"deploy (id {ids['deploy']})" in text
