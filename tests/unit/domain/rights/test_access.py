"""Access rules, and the settings that use them."""

import pytest

from everbell.config.loader import load_settings
from everbell.domain.errors import ConfigError
from everbell.domain.rights.access import Person, rules_for

RULES = (
    "admin group=platform",
    "operator group='Shop Team' project=shop",
    "viewer group=Shop* project=shop",
    "viewer email=*@desk.example",
    "admin subject=7 group=late",
)


@pytest.mark.parametrize(
    ("person", "expected"),
    [
        ({"groups": ("platform", "Shop Team")}, [("admin", "")]),
        (
            {"groups": ("Shop Team",), "email": "A@Desk.example"},
            [("operator", "shop"), ("viewer", "")],
        ),
        ({"groups": ("Shops",)}, [("viewer", "shop")]),
        ({"groups": ("late",), "subject": "7"}, [("admin", "")]),
        ({"groups": ("late", "Platform", "platform2")}, []),
        ({"email": "a@desk.example.org"}, []),
        ({"email": "a@desk-example"}, []),
        ({"email": "a@des\u212a.example"}, []),
    ],
)
def test_the_first_matching_rule_of_each_project_wins(person, expected):
    found = rules_for(RULES, Person(**{"subject": "1", **person}))
    assert [(it.role, it.project) for it in found] == expected


def test_a_star_does_not_match_a_missing_email():
    assert rules_for(["viewer email=*"], Person(subject="1")) == []


@pytest.mark.parametrize(
    ("given", "named"),
    [
        ({"access": "root group=a"}, "must begin with a role"),
        ({"access": "admin"}, "names no group"),
        ({"access": "admin project=shop"}, "names no group"),
        ({"access": "admin groups=a"}, "has `groups=a`"),
        ({"access": "admin group=a project="}, "has `project=`"),
        ({"access": "admin group='a"}, "quote"),
        ({"access": "developer group=a project=shop"}, "commands in one project"),
        ({"proxy.user_header": "x-user"}, "sign_in.proxy.secret"),
        ({"oidc.issuer": "https://id.example.com"}, "server.public_url"),
        ({"oidc.issuer": "http://id.example.com"}, "not an https:// URL"),
    ],
)
def test_settings_that_cannot_work_are_refused(tmp_path, given, named):
    with pytest.raises(ConfigError) as refused:
        load_settings(None, {}, {f"sign_in.{key}": it for key, it in given.items()}, cwd=tmp_path)
    assert any(named in it.message for it in refused.value.problems)
