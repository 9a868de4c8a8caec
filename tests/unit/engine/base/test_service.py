from everbell.domain.errors import StoreUnavailable
from everbell.engine.base.service import Service
from support.virtual.engine_bench import BASE_US, SimClock, passes, virtually


class Steps(Service):
    """Follows a script, one item per step: an error is raised, a number is the pause."""

    name = "steps"

    def __init__(self, *items: BaseException | float) -> None:
        self.failures: list[tuple[str, BaseException]] = []
        super().__init__(SimClock(BASE_US))
        self.items = list(items)

    def on_failure(self, name: str, error: BaseException) -> None:
        self.failures.append((name, error))

    async def step(self) -> float:
        item = self.items.pop(0) if self.items else 1000.0
        if isinstance(item, BaseException):
            raise item
        return item


def test_a_crashed_service_is_reported_once_and_stays_stopped():
    async def story():
        broken = ValueError("a promise inside is broken")
        service = Steps(0.1, broken, 0.1)
        service.start(service.on_failure)
        await passes(5)
        assert service.failures == [("steps", broken)]
        assert not service.healthy
        assert service.items == [0.1]
        await service.stop()

    virtually(story())


def test_a_service_retries_while_the_store_is_unavailable():
    async def story():
        service = Steps(*[StoreUnavailable("locked")] * 4, 0.1)
        service.start(service.on_failure)
        await passes(0.1)
        assert not service.healthy
        await passes(5)
        assert service.healthy
        assert service.failures == []
        assert service.items == []
        await service.stop()

    virtually(story())
