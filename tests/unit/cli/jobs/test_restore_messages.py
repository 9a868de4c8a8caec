"""What `job restore` says if it can't bring back all that the user may expect."""


def test_restore_says_first_that_the_action_stays(ready):
    ready("job", "create", "certs", "--", "true")
    ready("job", "edit", "certs", "--start-url", "--", "false")
    assert ready("job", "restore", "certs", "1") == 0
    assert ready.err.startswith("note: the action was not restored")
    assert "`everbell job restore certs 1 --with-action`" in ready.err
    assert "`everbell job edit certs --no-start-url`" in ready.err


def test_the_suggested_commands_name_the_project(ready):
    ready("project", "create", "shop")
    ready("job", "create", "certs", "--project", "shop", "--", "true")
    ready("job", "edit", "certs", "--start-url", "--", "false")
    assert ready("job", "restore", "certs", "1") == 0
    assert "`everbell job restore certs 1 --project shop --with-action`" in ready.err
    assert "`everbell job edit certs --project shop --no-start-url`" in ready.err


def test_a_deleted_job_is_called_so(ready):
    ready("job", "create", "certs", "--", "true")
    ready("job", "delete", "certs", "--yes")
    assert ready("job", "restore", "certs", "1") == 5
    assert "was deleted" in ready.err
    assert ready("job", "restore", "other", "1") == 5
    assert "deleted" not in ready.err
