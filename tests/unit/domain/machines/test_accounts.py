"""Which accounts have expired, and which jobs end with them."""

import pytest

from everbell.domain.jobs.actions import CommandAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.machines.accounts import ends_with_account, expired_accounts
from everbell.domain.times import US

SHADOW = """\
fine:x:90:0:10:7::101:
locked:!x:1:0:99999:7:::
left:x:1:0:99999:7::100:
old:x:89:0:10:7:::
new:x:0::::::
short:x
"""


def test_accounts_and_passwords_expire_as_in_pam():
    now_us = 100 * 86_400 * US
    assert expired_accounts(SHADOW, now_us) == {"left": "the account left has expired"}
    assert list(expired_accounts(SHADOW, now_us, passwords=True)) == ["left", "old", "new"]


@pytest.mark.parametrize(
    ("owner", "env", "ends"),
    [
        ("crontab:web1::/etc/crontab", {}, True),
        ("systemd:web1", {"XDG_RUNTIME_DIR": "/run/user/1000"}, True),
        ("systemd:web1", {}, False),
        ("", {"XDG_RUNTIME_DIR": "/run/user/1000"}, False),
    ],
)
def test_only_jobs_of_crontabs_and_of_users_timers_end_with_an_account(owner, env, ends):
    action = CommandAction(argv=("true",), env=env)
    assert ends_with_account(Definition(name="a", action=action, owner=owner)) == ends
