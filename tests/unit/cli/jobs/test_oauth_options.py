"""Setting, showing and removing a callback's OAuth client, in each interface."""

import pytest

from everbell.domain.jobs.actions import OAuth
from support.callers.interfaces import Interfaces
from support.callers.job_values import FULL_OAUTH, OAUTH, SECRETS, URL

OPTIONS = [f"--oauth-{name.replace('_', '-')}={value}" for name, value in FULL_OAUTH.items()]
PASTED = "kZ8vQ2mN7xR4"


@pytest.fixture
def interfaces(cli):
    """Return the interfaces of a project with the job `j`, which has all parts of `oauth`."""
    with Interfaces(cli, ("shop",)) as interfaces:
        interfaces.set_secrets("shop", SECRETS)
        assert cli("job", "create", "j", "--project", "shop", "--http", URL, *OPTIONS) == 0
        yield interfaces


def edit(interfaces, *options):
    return interfaces.cli("job", "edit", "j", "--project", "shop", *options)


def stored(interfaces):
    return interfaces.jobs("shop")["j"].definition.action.oauth


def open_form(interfaces):
    interfaces.open(f"jobs/{interfaces.jobs('shop')['j'].id}/edit")


@pytest.mark.parametrize(
    ("option", "oauth"),
    [
        ("--oauth-scope=none", OAuth(**FULL_OAUTH | {"scope": None})),
        ("--oauth-client-id=other", OAuth(**FULL_OAUTH | {"client_id": "other"})),
        ("--oauth-token-url=none", None),
    ],
)
def test_an_edit_changes_only_what_it_names(interfaces, option, oauth):
    assert edit(interfaces, option) == 0

    assert stored(interfaces) == oauth


def test_a_new_job_names_the_missing_options(cli):
    assert cli("job", "create", "new", "--http", URL, "--oauth-token-url", URL) == 2

    assert "add --oauth-client-id and --oauth-client-secret" in cli.err


def test_an_edit_explains_a_missing_part(interfaces):
    edit(interfaces, "--oauth-token-url=none")

    assert edit(interfaces, "--oauth-token-url", URL) != 0

    assert "the id that the OAuth provider has given the client" in interfaces.cli.err


@pytest.mark.parametrize(
    ("option", "problem"),
    [
        (f"--oauth-client-secret={PASTED}", "takes a reference to a secret"),
        (f"--oauth-client-secret=${{{PASTED}", "is not a reference to one secret"),
        ("--oauth-token-url=login.example.com", "does not begin with http"),
        ("--oauth-token-url=https://login.example.com/${secret.CA}", "has a reference"),
        ("--oauth-client-id= ", "is empty"),
        ("--header=Authorization: Basic x", "can't be used with the header Authorization"),
    ],
)
def test_a_bad_value_is_refused(interfaces, option, problem):
    assert edit(interfaces, option) != 0

    assert problem in interfaces.cli.err
    assert PASTED not in interfaces.cli.err
    assert stored(interfaces) == OAuth(**FULL_OAUTH)


@pytest.mark.parametrize("option", ["--oauth-token-url", "--http"])
def test_an_edit_to_a_host_that_the_secret_lacks_is_refused(interfaces, option):
    secret = {"value": "x", "hosts": ["example.com", "login.example.com"]}
    interfaces.api("PUT", "/secrets/CLIENT?project=shop", secret)

    assert edit(interfaces, option, "https://other.example/") != 0

    assert "not other.example:443" in interfaces.cli.err


def test_job_get_shows_the_client(interfaces):
    interfaces.cli("job", "get", "j", "--project", "shop")

    assert OAUTH["token_url"] in interfaces.cli.out


def test_the_jobs_page_shows_every_part(interfaces):
    open_form(interfaces)

    page = interfaces.press("Save", timeout="5m")

    assert [value for value in FULL_OAUTH.values() if value not in page.text] == []


def test_emptying_all_fields_of_the_form_removes_the_client(interfaces):
    open_form(interfaces)

    interfaces.press("Save", **{f"oauth_{name}": "" for name in FULL_OAUTH})

    assert stored(interfaces) is None


@pytest.mark.parametrize("button", ["Save", "Preview"])
def test_the_form_does_not_repeat_a_pasted_secret(interfaces, button):
    open_form(interfaces)

    page = interfaces.press(button, oauth_client_secret=PASTED)

    assert PASTED not in page.html
    assert "oauth_client_secret" in page.invalid
    assert stored(interfaces) == OAuth(**FULL_OAUTH)
