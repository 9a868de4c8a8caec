"""Which email of a provider counts. The claims are those that each provider documents."""

import pytest

from everbell.domain.rights.claims import GOOGLE, identity_of

MAIL = "ann@example.com"
VERIFIED = {"email": MAIL, "email_verified": True}


def identity(token, userinfo=(), trusts=False):
    token = {"sub": "7", **token}
    return identity_of(token, dict(userinfo), groups_claim="groups", trusts_emails=trusts)


@pytest.mark.parametrize(
    ("token", "userinfo", "counts"),
    [
        pytest.param(VERIFIED, {}, True, id="Keycloak"),
        pytest.param({}, VERIFIED, True, id="Authelia"),
        pytest.param({"email": MAIL}, VERIFIED, True, id="Okta"),
        pytest.param({"email": MAIL, "xms_edov": True}, {"email": MAIL}, True, id="Entra ID"),
        pytest.param({"email": MAIL, "xms_edov": "0"}, {}, False, id="Entra ID, other domain"),
        pytest.param({"email": MAIL}, {"email": MAIL}, False, id="Entra ID without the claim"),
        pytest.param({"email": MAIL, "email_verified": False}, VERIFIED, False, id="Authentik"),
        pytest.param({"email": MAIL}, VERIFIED | {"email": "b@example.com"}, False, id="another"),
        pytest.param(VERIFIED | {"iss": GOOGLE, "hd": "example.com"}, {}, True, id="Workspace"),
        pytest.param(VERIFIED | {"iss": GOOGLE}, {}, False, id="a private Google account"),
    ],
)
def test_an_email_counts_only_if_it_is_verified_or_trusted(token, userinfo, counts):
    found = identity(token, userinfo)
    assert found.person.email == (MAIL if counts else "")
    assert found.name == (MAIL if counts else f"{MAIL} (7)")
    assert bool(found.remarks) != counts
    assert identity(token, userinfo, trusts=True).person.email == MAIL


def test_groups_that_the_provider_left_out_are_mentioned():
    [remark] = identity({"_claim_names": {"groups": "src1"}}).remarks
    assert "has too many" in remark
