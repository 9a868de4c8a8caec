"""Sends the task of one entry to the broker. No run waits for a task's result."""

from __future__ import annotations

from typing import Any

SOCKET_TIMEOUT_S = 4
"""As Celery's default for connecting. Without it, a broker that hangs would keep a worker."""
_TIMEOUT_OPTIONS = {
    "redis": ("socket_connect_timeout", "socket_timeout"),
    "amqp": ("read_timeout", "write_timeout"),
}
"""By Kombu's type of driver. Some other transports refuse options that they don't know."""


def send_entry(celery: Any, entry: Any) -> str | None:
    """Send a task through beat's own code, print where it went, and return its id.

    Raises Celery's and Kombu's errors.
    """
    from celery.beat import Scheduler

    scheduler = Scheduler(celery, lazy=True)
    if celery.conf.task_always_eager and entry.task in celery.tasks:
        scheduler.apply_async(entry, advance=False).get(disable_sync_subtasks=False)
        print(f"ran {entry.task} in this process, because of task_always_eager")  # noqa: T201
        return None

    destinations: list[str] = []

    class Producer(celery.amqp.Producer):  # type: ignore[misc]
        """Notes the result of the routing, which only the published message shows."""

        def publish(self, *args: Any, **options: Any) -> Any:
            destinations.append(_destination(options))
            return super().publish(*args, **options)

    with _connection(celery) as connection:
        # Before the send, where a result backend on the same server would retry for long.
        connection.ensure_connection(
            max_retries=len(connection.alt), interval_start=0, interval_step=0
        )
        producer = Producer(connection, auto_declare=False)
        result = scheduler.apply_async(entry, producer=producer, advance=False)
    task_id: str | None = getattr(result, "id", None)
    if destinations:
        print(f"sent {entry.task} with the id {task_id} to {destinations[0]}")  # noqa: T201
    else:  # for example, the task's class drops duplicates
        print(f"passed {entry.task} to its own apply_async, which returned {task_id}")  # noqa: T201
    return task_id


def _connection(celery: Any) -> Any:
    """Return a new connection that gives up soon, because the run's retries do the waiting."""
    connection = celery.connection_for_write()
    options = connection.transport_options
    options["max_retries"] = 0
    for name in _TIMEOUT_OPTIONS.get(connection.get_transport_cls().driver_type, ()):
        options.setdefault(name, SOCKET_TIMEOUT_S)
    return connection


def _destination(options: dict[str, Any]) -> str:
    """Describe where the options of ``Producer.publish`` send a message."""
    exchange = getattr(options.get("exchange"), "name", options.get("exchange"))
    routing_key = options.get("routing_key")
    if not exchange:  # the default exchange delivers to the queue with the key's name
        return f"the queue {routing_key}"
    for queue in options.get("declare") or ():
        if queue.exchange and (queue.exchange.name, queue.routing_key) == (exchange, routing_key):
            return f"the queue {queue.name}"
    return f"the exchange {exchange}, with the routing key {routing_key}"
