"""One small application, with a factory for each kind of web server.

``POST /work`` starts a job, which writes to the file ``work``. It ends some seconds after the file
``stopping`` appears.
"""

import logging.config
import time
from pathlib import Path

from everbell import Everbell
from everbell.web.live import MOUNTED_STREAM_S

jobs = Everbell()


@jobs.job()
def work(seconds: float = 2.0):
    with open("work", "a", buffering=1) as file:
        print("started", file=file)
        while not Path("stopping").exists():
            time.sleep(0.05)
        time.sleep(seconds)
        print("finished", file=file)


def configure_logging():
    """Disable all existing loggers, as a plain ``dictConfig`` does."""
    handlers = {"console": {"class": "logging.StreamHandler"}}
    logging.config.dictConfig(
        {"version": 1, "handlers": handlers, "root": {"handlers": ["console"]}}
    )


def asgi():
    from fastapi import FastAPI

    web = FastAPI(lifespan=jobs.lifespan)
    web.mount("/everbell", jobs.asgi)

    @web.post("/work")
    async def start():
        # The server first waits for the stream; the job must still be running after that.
        await work.run_now(seconds=MOUNTED_STREAM_S + 2)

    configure_logging()
    return web


def wsgi():
    from flask import Flask

    web = Flask(__name__)

    @web.post("/work")
    def start():
        work.run_now_sync()
        return ""

    configure_logging()
    jobs.start_background()
    return web


def for_aiohttp(argv):
    from aiohttp.web import Application, Response

    async def run_jobs(web):
        async with jobs.running():
            yield

    async def start(request):
        await work.run_now()
        return Response()

    web = Application()
    web.cleanup_ctx.append(run_jobs)
    web.router.add_post("/work", start)
    configure_logging()
    return web
