"""`job undelete`, and what `job delete` keeps for it."""

import json


def test_the_error_for_a_deleted_job_names_the_command_that_brings_it_back(cli):
    cli("project", "create", "shop")
    cli("job", "create", "certs", "--project", "shop", "--", "true")
    cli("job", "delete", "certs", "--yes")
    assert cli("job", "get", "certs") == 5
    assert "`everbell job undelete certs --project shop`" in cli.err
    assert cli("job", "undelete", "certs", "--project", "shop") == 0
    assert cli("job", "get", "certs") == 0


def test_forever_keeps_nothing(cli):
    cli("job", "create", "certs", "--", "true")
    assert cli("job", "delete", "certs", "--forever", "--yes") == 0
    assert cli("job", "undelete", "certs") == 5


def test_forever_erases_a_kept_definition(cli):
    cli("job", "create", "certs", "--", "true")
    cli("job", "delete", "certs", "--yes")
    assert cli("job", "delete", "certs", "--forever", "--yes") == 0
    assert cli("job", "undelete", "certs") == 5


def test_deleting_a_whole_chain_gives_no_warning(cli):
    cli("job", "create", "load", "--", "true")
    assert cli("job", "create", "extract", "--then", "load", "--", "true") == 0
    assert cli("job", "delete", "load", "extract", "--yes") == 0
    assert "refer" not in cli.err


def test_without_a_name_the_kept_jobs_are_listed_newest_first(cli):
    for name in ("certs", "dump"):
        cli("job", "create", name, "--", "true")
        cli("job", "delete", name, "--yes")

    assert cli("job", "undelete") == 0

    assert cli.out.index("dump") < cli.out.index("certs")


def test_forever_spares_a_live_job_if_another_project_keeps_its_name(cli):
    cli("project", "create", "shop")
    cli("job", "create", "certs", "--project", "shop", "--", "true")
    cli("job", "delete", "certs", "--yes")
    cli("job", "create", "certs", "--", "true")

    assert cli("job", "delete", "certs", "--forever", "--yes") == 2
    assert "a job and a deleted job" in cli.err
    assert cli("job", "delete", "certs", "--forever", "--yes", "--project", "shop") == 0

    assert cli("job", "get", "certs") == 0
    assert cli("job", "undelete", "certs", "--project", "shop") == 5


def test_the_list_of_kept_jobs_can_be_limited_to_a_project(cli):
    cli("project", "create", "shop")
    cli("job", "create", "certs", "--project", "shop", "--", "true")
    cli("job", "create", "dump", "--", "true")
    cli("job", "delete", "certs", "dump", "--yes")

    cli("job", "undelete", "--project", "shop", "--json")

    assert [job["name"] for job in json.loads(cli.out)["data"]] == ["certs"]
