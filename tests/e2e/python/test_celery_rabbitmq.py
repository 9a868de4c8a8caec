"""During an alarm of RabbitMQ, a run leaves as many messages as beat's send does."""

import asyncio
import contextlib
import copy

import pytest
from celery import Celery
from celery.beat import Scheduler

from everbell import Everbell
from everbell.compat.celery_beat import as_entry
from everbell.core.health.health import Examiner
from everbell.domain.health.health import problems
from everbell.domain.times import US
from everbell.integrations.celery import sending
from support.servers.rabbitmq_server import RabbitServer

pytestmark = [
    pytest.mark.deep,
    pytest.mark.requires("rabbitmq-server"),
    pytest.mark.environment("celery"),
]
ENTRY = {"task": "shop.add", "schedule": 86400}


def new_celery(server, queue):
    celery = Celery("shop", broker=server.url, fixups=[], set_as_current=False)
    celery.conf.update(
        beat_schedule={"sums": copy.copy(ENTRY)},
        task_default_queue=queue,
        broker_transport_options={"confirm_publish": True},
    )
    return celery


def message_count(celery):
    with celery.connection() as broker:
        queue = celery.conf.task_default_queue
        return broker.default_channel.queue_declare(queue, passive=True).message_count


async def test_an_alarm_is_reported_and_multiplies_no_task(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sending, "SOCKET_TIMEOUT_S", 2)
    with contextlib.closing(RabbitServer(tmp_path)) as server:
        ours, beats = new_celery(server, "ours"), new_celery(server, "beats")
        app = Everbell("shop")
        app.add_celery(ours)
        server.set_memory_alarm(is_on=True)
        beat_send = asyncio.to_thread(
            Scheduler(beats, lazy=True).apply_entry, as_entry(beats, "sums", ENTRY)
        )
        beat = asyncio.create_task(beat_send)
        async with app.running():
            handle = await app.jobs["sums"].run_now()
            await asyncio.sleep(12)  # several timeouts of the socket
            now_us = app.services.clock.now_us()
            facts = await Examiner(app.services.store, now_us).facts(
                await app.jobs["sums"].stored()
            )

            await asyncio.to_thread(server.set_memory_alarm, is_on=False)
            run = await handle.wait(120)
        await beat

        assert run.state == "succeeded"
        assert run.attempt == 1
        assert message_count(ours) == 1
        assert message_count(beats) == 1
        assert [it.code for it in problems(facts, now_us + 300 * US)] == ["hanging"]
