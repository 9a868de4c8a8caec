"""The command line shows why a shell line doesn't get an argument."""


def test_an_unread_argument_is_named_and_refused_if_it_is_the_only_one(cli):
    cli("job", "create", "purge", "--", "sh", "-c", 'echo "$1"')
    assert cli("job", "run", "purge", "--arg", "--dry-run") != 0
    assert "would not reach the program" in cli.err
    assert cli("job", "run", "purge", "--arg", "first", "--arg", "second") == 0
    assert "the argument `first` has no effect" in cli.err
