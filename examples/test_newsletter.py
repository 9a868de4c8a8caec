"""A week of the newsletter, on a virtual clock: ``pytest test_newsletter.py``."""

from newsletter import jobs, web

from everbell.testing.kit import freeze

jobs.stop_background()  # the import has begun to start a real node


def test_a_week(tmp_path):
    outbox = web.config["OUTBOX"] = tmp_path / "outbox.txt"
    browser = web.test_client()
    with freeze(jobs, "2026-03-01T12:00:00Z") as time:
        browser.put("/users/1/digest?when=monday at 08:00&zone=Europe/Stockholm")
        browser.put("/users/2/digest?when=@daily")
        browser.delete("/users/2/digest")
        browser.post("/users/1/reminders?when=tomorrow 09:00&text=Renew")
        assert "Mars" in browser.put("/users/3/digest?when=@daily&zone=Mars").json["error"]
        time.advance(days=7)
        time.assert_succeeded("digest:1", at=["2026-03-02T07:00:00Z"])
        time.assert_succeeded("statistics", times=7)
    assert [line.partition(" ")[2] for line in outbox.read_text().splitlines()[:3]] == [
        "to editors: 'subscribers: 1'",
        "to 1: 'your digest'",
        "to 1: 'Renew'",
    ]
