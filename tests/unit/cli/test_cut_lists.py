"""Commands say what their output leaves out."""


def test_lists_the_status_and_exports_say_what_they_lack(ready, monkeypatch):
    monkeypatch.setattr("everbell.usecases.health.status.RUNS", 2)
    for name in "abc":
        assert ready("job", "create", name, "--", "true") == 0
        assert ready("job", "run", name) == 0
    for kind, total in (("job", " of 3"), ("run", "")):
        assert ready(kind, "list", "--limit", "2", "-o", "csv") == 0
        assert ready.err == f"note: the list stops after 2{total}; raise --limit to see more\n"
        assert (ready(kind, "list", "--limit", "3"), ready.err) == (0, "")
    assert ready("status") == 0
    assert "waiting  3\n" in ready.out
    assert "and more; `everbell run list --waiting` lists them" in ready.out
    assert ready("job", "run", "a", "--at", "2h") == 0
    assert ready("export") == 0
    assert "doesn't have the 1 future run" in ready.err
