"""The correction of weekday phrases is repeated until it has reached every job."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

from everbell.domain.errors import LimitError
from everbell.usecases.database import upgrade


async def test_the_next_start_retries_a_job_that_could_not_be_corrected(monkeypatch):
    async def one_job(*_):
        yield SimpleNamespace(name="pay")

    named_values = {}

    async def meta(key, value=None):
        return named_values.setdefault(key, value) if value else named_values.get(key)

    store = SimpleNamespace(
        read_current_meta=meta, insert_meta=meta, list_nodes=AsyncMock(return_value=[])
    )
    clock = SimpleNamespace(now_us=lambda: 0)
    correct = AsyncMock(side_effect=[LimitError("too many slots"), None])
    monkeypatch.setattr(upgrade, "all_jobs", one_job)
    monkeypatch.setattr(upgrade, "_correct_phrase", correct)
    for _ in range(3):
        await upgrade.correct_phrases(store, clock, history_days=365)
    assert correct.await_count == 2
