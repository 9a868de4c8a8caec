"""`GET /jobs?held=` selects in both directions."""


async def test_held_false_lists_only_jobs_without_a_hold(world):
    for name in ("paused", "free"):
        await world.local.post("/jobs", {"name": name, "action": {"kind": "external"}})
    hold = await world.local.post("/holds", {"scope": "job", "target": "paused"})
    assert hold.status == 201, hold.text
    listed = await world.local.get("/jobs?held=false")
    assert [job["name"] for job in listed.data] == ["free"]
