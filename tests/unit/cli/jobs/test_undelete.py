"""`job undelete`, and what `job delete` keeps for it."""


def test_the_error_for_a_deleted_job_names_the_command_that_brings_it_back(ready):
    ready("project", "create", "shop")
    ready("job", "create", "certs", "--project", "shop", "--", "true")
    ready("job", "delete", "certs", "--yes")
    assert ready("job", "get", "certs") == 5
    assert "`everbell job undelete certs --project shop`" in ready.err
    assert ready("job", "undelete", "certs", "--project", "shop") == 0
    assert ready("job", "get", "certs") == 0


def test_forever_keeps_nothing(ready):
    ready("job", "create", "certs", "--", "true")
    assert ready("job", "delete", "certs", "--forever", "--yes") == 0
    assert ready("job", "undelete", "certs") == 5


def test_forever_erases_a_kept_definition(ready):
    ready("job", "create", "certs", "--", "true")
    ready("job", "delete", "certs", "--yes")
    assert ready("job", "delete", "certs", "--forever", "--yes") == 0
    assert ready("job", "undelete", "certs") == 5


def test_deleting_a_whole_chain_gives_no_warning(ready):
    ready("job", "create", "load", "--", "true")
    assert ready("job", "create", "extract", "--then", "load", "--", "true") == 0
    assert ready("job", "delete", "load", "extract", "--yes") == 0
    assert "refer" not in ready.err


def test_without_a_name_the_kept_jobs_are_listed_newest_first(ready):
    for name in ("certs", "dump"):
        ready("job", "create", name, "--", "true")
        ready("job", "delete", name, "--yes")

    assert ready("job", "undelete") == 0

    assert ready.out.index("dump") < ready.out.index("certs")
