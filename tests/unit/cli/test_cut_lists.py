"""Commands say what their output leaves out."""


def test_lists_the_status_and_exports_say_what_they_lack(cli, monkeypatch):
    monkeypatch.setattr("everbell.usecases.health.status.RUNS", 2)
    for name in "abc":
        assert cli("job", "create", name, "--", "true") == 0
        assert cli("job", "run", name) == 0
    for kind, total in (("job", " of 3"), ("run", "")):
        assert cli(kind, "list", "--limit", "2", "-o", "csv") == 0
        assert cli.err == f"note: the list stops after 2{total}; raise --limit to see more\n"
        assert cli(kind, "list", "--limit", "3") == 0
        assert cli.err == ""
    assert cli("status") == 0
    assert "waiting  3\n" in cli.out
    assert "and more; `everbell run list --waiting` lists them" in cli.out
    assert cli("job", "run", "a", "--at", "2h") == 0
    assert cli("export") == 0
    assert "doesn't have the 1 future run" in cli.err
