"""Tasks of ``django.tasks``, or of its backport for Django 5.2."""

import threading

try:
    from django.tasks import task
except ImportError:
    from django_tasks import task

MAY_END = threading.Event()
"""Tasks that ``block`` end when it is set."""
STARTED: list[str] = []
"""What ``note`` was called with, in order."""


@task
def add(first, second=0):
    return first + second


@task
async def add_async(first, second=0):
    return first + second


@task
def echo(value):
    return value


@task
def note(text):
    STARTED.append(text)


@task
def block():
    MAY_END.wait(100)


@task
def fail(message):
    raise ValueError(message)


@task
def leave():
    raise SystemExit(1)


@task
def return_function():
    return add


@task
def return_generator():
    yield 1


@task
def return_surrogate():
    return "\udc80"


@task
def return_much():
    return "x" * 70_000


@task(takes_context=True)
def second_try_works(context):
    """Fail the first time, if the backend retries."""
    if context.attempt == 1:
        raise ConnectionError("not yet")
    return [context.task_result.id, len(context.task_result.errors)]


@task(takes_context=True)
def describe(context, *_):
    return [context.attempt, context.task_result.args]


@task
def fail_until_fixed(number):
    if not MAY_END.is_set():
        raise ConnectionError(number)
    STARTED.append(number)
    return number
