"""What `job restore` says if it can't bring back all that the user may expect."""


def test_restore_says_first_that_the_action_stays(cli):
    cli("job", "create", "certs", "--", "true")
    cli("job", "edit", "certs", "--start-url", "--", "false")
    assert cli("job", "restore", "certs", "1") == 0
    assert cli.err.startswith("note: the action was not restored")
    assert "`everbell job restore certs 1 --with-action`" in cli.err
    assert "`everbell job edit certs --no-start-url`" in cli.err


def test_the_suggested_commands_name_the_project(cli):
    cli("project", "create", "shop")
    cli("job", "create", "certs", "--project", "shop", "--", "true")
    cli("job", "edit", "certs", "--start-url", "--", "false")
    assert cli("job", "restore", "certs", "1") == 0
    assert "`everbell job restore certs 1 --project shop --with-action`" in cli.err
    assert "`everbell job edit certs --project shop --no-start-url`" in cli.err


def test_a_deleted_job_is_called_so(cli):
    cli("job", "create", "certs", "--", "true")
    cli("job", "delete", "certs", "--yes")
    assert cli("job", "restore", "certs", "1") == 5
    assert "was deleted" in cli.err
    assert cli("job", "restore", "other", "1") == 5
    assert "deleted" not in cli.err
