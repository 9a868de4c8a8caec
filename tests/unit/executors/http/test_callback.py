import base64
import hashlib
import hmac

import msgspec

from everbell.domain.jobs.actions import HttpAction
from everbell.executors.http import callback
from support.contracts.executor_contract import SECRET, SLOT_US, assignment

WORK = assignment(HttpAction(url="http://x/"), data={"b": [1, None, "é"], "a": 2})


def test_body():
    assert msgspec.json.decode(callback.body_of(WORK)) == {
        "job": {
            "id": "01939f7e-0000-7000-8000-000000000017",
            "name": "backup",
            "project": "ops",
            "data": {"b": [1, None, "é"], "a": 2},
        },
        "run": {
            "id": f"17-{SLOT_US}",
            "slot": "2025-11-21T08:00:00Z",
            "attempt": 2,
            "token": 42,
            "trigger": "schedule",
            "scheduled_at": "2025-11-21T08:00:00Z",
            "work_id": "17-1763712000000000",
        },
    }


def test_body_for_scheduler0s_webhooks():
    work = assignment(HttpAction(url="http://x/", format="scheduler0"), data="text")
    assert msgspec.json.decode(callback.body_of(work)) == {
        "id": 17,
        "projectId": work.run.project_id,
        "executionId": f"17-{SLOT_US}",
        "data": "text",
    }


def test_signature_of_the_standard_webhooks_example():
    # Test vector of the Standard Webhooks reference libraries.
    secret = base64.b64decode("MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw")
    body = b'{"test": 2432232314}'
    signature = callback.sign(secret, "msg_p5jXN8AQM9LWM0D4loKWxJek", 1614265330, body)
    assert signature == "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE="


def test_headers():
    headers = callback.headers_of(WORK, {"X-A": "b"}, b"{}", 1000)
    signed = hmac.digest(SECRET, f"17-{SLOT_US}.1000.{{}}".encode(), hashlib.sha256)
    assert headers == {
        "X-A": "b",
        "content-type": "application/json",
        "webhook-id": f"17-{SLOT_US}",
        "webhook-timestamp": "1000",
        "webhook-signature": "v1," + base64.b64encode(signed).decode(),
        "idempotency-key": f"17-{SLOT_US}",
        "everbell-slot": "2025-11-21T08:00:00Z",
        "everbell-attempt": "2",
        "everbell-work-id": "17-1763712000000000",
        "everbell-token": "42",
    }
