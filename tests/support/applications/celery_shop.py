"""A Celery application for tests of real beat, workers and nodes. As a program, it is a node.

``SHOP_REDIS`` is its broker and result backend. With ``SHOP_TICKS``, the schedule has only entries
with those names and arguments. ``DJANGO_SETTINGS_MODULE`` makes it part of a Django project.
"""

import json
import os
import sys
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from pathlib import Path

from celery import Celery, Task, shared_task
from celery.beat import BeatLazyFunc
from kombu import Exchange, Queue

app = Celery("shop", broker=os.environ["SHOP_REDIS"], backend=os.environ["SHOP_REDIS"])
if "DJANGO_SETTINGS_MODULE" in os.environ:
    app.config_from_object("django.conf:settings", namespace="CELERY")
app.conf.accept_content = ["json", "pickle"]
app.conf.task_routes = {"routed": {"queue": "mail"}}
app.conf.task_queues = [
    *(Queue(name, Exchange(name), name) for name in ("celery", "heavy", "mail")),
    Queue("news", Exchange("topics", "topic"), "news.daily"),
]


class WithTenant(Task):
    def apply_async(self, *args, **options):
        options["headers"] = options.get("headers", {}) | {"tenant": 7}
        return super().apply_async(*args, **options)


def record(label, *_args, **_kwargs):
    with Path("done").open("a") as file:
        file.write(f"{label}\n")


plain = app.task(name="plain")(record)
app.task(name="routed")(record)
app.task(name="heavy", queue="heavy", priority=6, expires=600, time_limit=90)(record)
app.task(name="quiet", ignore_result=True)(record)
app.task(name="custom", base=WithTenant)(record)
shared = shared_task(name="shared")(record)


@app.task(name="parent")
def parent(label):
    plain.delay(label)


def entry(label, task="plain", *args, **options):
    return {"task": task, "schedule": 1, "args": (label, *args), "options": options}


def add_signature(sender, **_):
    sender.add_periodic_task(1, plain.s("signature", size=2).set(queue="mail"), expires=300)


def add_shared(sender, **_):
    sender.add_periodic_task(timedelta(seconds=1), shared.s("shared"), name="shared")


if "SHOP_TICKS" in os.environ:
    ticks = json.loads(os.environ["SHOP_TICKS"])
    app.conf.beat_schedule = {name: entry(label) for name, label in ticks.items()}
else:
    entries = [
        *(entry(task, task) for task in ("plain", "routed", "heavy", "quiet", "custom", "parent")),
        entry("unregistered", "elsewhere.task", queue="elsewhere"),
        entry("overridden", "heavy", queue="mail", priority=3, expires=1200),
        entry("typed", "plain", Decimal("1.5"), datetime(2020, 1, 2, tzinfo=UTC)),
        entry("pickled", "plain", {1, 2}, serializer="pickle"),
        entry("lazy", "plain", BeatLazyFunc(str.upper, "late")),
        entry("keywords") | {"kwargs": {"city": "Zürich", "sizes": [1, None]}},
        entry("compressed", compression="zlib"),
        entry("headers", headers={"team": "sales"}, shadow="alias", soft_time_limit=30),
        entry("delayed", countdown=3600),
        entry("topic", exchange="topics", routing_key="news.daily", queue="news"),
        entry("linked", link=app.signature("plain", ["link"], immutable=True)),
    ]
    app.conf.beat_schedule = {fields["args"][0]: fields for fields in entries}
    app.on_after_finalize.connect(add_signature)
    app.on_after_finalize.connect(add_shared)

if __name__ == "__main__":
    from everbell import Everbell

    node = Everbell("shop", settings=json.loads(sys.argv[1]))
    node.add_celery(app)
    sys.exit(node.run())
