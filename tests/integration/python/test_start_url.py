"""The start URL of a job in Python code."""

import asyncio

from everbell import Everbell, context
from everbell.usecases.context import LOCAL
from everbell.usecases.urls import job_urls, start_urls


async def test_a_function_gets_the_body_and_keeps_its_url_over_restarts(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    received, urls = asyncio.Queue(), []

    async def deploy():
        await received.put(context().data)

    for has_url in (False, True, True):
        app = Everbell("shop", database="sqlite:///shop.db")
        declared = app.add(deploy, None, name="deploy", start_by_url=has_url)
        async with app.running():
            job = await declared.stored()
            urls.append(job_urls.url_of(app.services, job, "start"))
            if has_url:
                delivery = start_urls.Delivery(b"", {"to": "${secret.KEY}"}, None, "")
                await start_urls.start(app.services, LOCAL, job, delivery)
                assert await received.get() == delivery.data
    assert urls[0] is None
    assert urls[1] == urls[2]
    assert app.report.unchanged == 1
