"""The record of a move is a stored format: it is read and written as release 1.9 did."""

import json

from everbell.importing import record

LINE = "0 1 * * * echo purge"
JOB = {
    "name": "purge",
    "line": LINE,
    "uuid": "0199aa00-0000-7000-8000-000000000001",
    "work": "a1",
    "keeps_state": True,
    "accepted": ["back"],
    "occurrence": 1,
    "context": "b2",
}
ORIGINAL = {
    "jobs": [JOB],
    "path": "/etc/cron.d/shop",
    "digest": "c3",
    "timer": "shop.timer",
    "service": "shop.service",
    "user": "shop",
    "links": {"timers.target.wants/shop.timer": "../shop.timer"},
    "server": "/var/lib/everbell",
    "by_agent": True,
    "command": "everbell import machine --move",
    "is_done": True,
    "other_lines": ["MAILTO=root"],
    "cron": "vixie",
    "watcher": "0199aa00-0000-7000-8000-000000000002",
    "copies": {LINE: [{"variables": "d4", "settings": ["e5"], "is_marked": True}]},
}


def test_every_field_keeps_its_stored_name(tmp_path, monkeypatch):
    monkeypatch.setattr(record, "ROOT", tmp_path)
    file = record.directory() / "record.json"
    file.parent.mkdir(parents=True)
    file.write_text(json.dumps([ORIGINAL]))

    record.save(record.load())

    assert json.loads(file.read_text()) == [ORIGINAL]
