"""Further spellings of fields, and requests as the Distributed Scheduler's clients send them."""

import pytest

FORM = {"content-type": "application/x-www-form-urlencoded"}
JOB = b"name=once&frequency=60&repeat=false&script=console.log(1)"


@pytest.mark.parametrize(
    ("given", "stored"),
    [
        ({"callbackUrl": "http://example.com/a"}, {"callback_url": "http://example.com/a"}),
        ({"execution_type": "http", "timezone_offset": 0}, {"timezone": "UTC"}),
        ({"executionType": "webhook_url", "project_id": "default"}, {"project": "default"}),
        ({"projectUuid": "default", "times": "02:00,14:30"}, {"spec": "times 02:00,14:30"}),
        ({"interval": "05:30"}, {"schedule": "interval 05:30"}),
        ({"frequency": "60", "repeat": "false"}, {"schedule": "@every 60s", "repeat": False}),
    ],
)
async def test_names_and_types_of_fields(world, given, stored):
    await world.job(name="first")
    action = {} if "callbackUrl" in given else {"callback_url": "http://example.com"}
    answer = await world.local.post("/jobs", {"name": "a", "retry_max": 2, **action, **given})
    assert answer.status == 201, answer.text
    assert {name: answer.data[name] for name in stored} == stored
    assert answer.data["retry"]["max"] == 2


async def test_the_interpreter_of_a_script_and_a_wrong_type(world):
    job = {"name": "a", "interpreter": "sh", "script": "true"}
    assert (await world.local.post("/jobs", job)).data["action"]["interpreter"] == "sh"
    refused = await world.local.post("/jobs", {**job, "name": "b", "execution_type": "aws"})
    assert refused.status == 422
    assert refused.json()["errors"][0]["pointer"] == "/execution_type"


async def test_an_empty_interpreter_leaves_the_script_to_node(world):
    form = JOB + b"&interpreter="

    made = await world.local.request("POST", "/scheduler/jobs", chunks=[form], headers=FORM)

    assert made.data["action"]["interpreter"] == "node"


async def test_the_routes_of_the_distributed_scheduler_take_a_form(world):
    made = await world.local.request("POST", "/scheduler/jobs", chunks=[JOB], headers=FORM)
    assert made.status == 201, made.text
    assert made.json()["info"] == "Record has been successfully created with id 1"
    assert made.headers["location"] == "/scheduler/jobs/1"
    again = await world.local.request("POST", "/scheduler/jobs", chunks=[JOB], headers=FORM)
    assert again.status == 422
    await world.local.put("/scheduler/job/1", {"description": "only this"})
    job = (await world.local.get("/scheduler/jobs/1")).data
    assert job["description"] == "only this"
    assert job["frequency"] == 60
    assert job["repeat"] is False


@pytest.mark.parametrize("header", [{"sec-fetch-site": "same-site"}, {"origin": "http://a.test"}])
async def test_a_form_of_another_site_is_refused(world, header):
    answer = await world.local.request("POST", "/jobs", chunks=[JOB], headers=FORM | header)
    assert answer.status == 415
