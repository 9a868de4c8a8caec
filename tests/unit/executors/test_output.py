from unittest import mock

from hypothesis import given
from hypothesis import strategies as st

from everbell.config.schema import Engine, Execution, Settings
from everbell.executors.output import MAX_CHUNK, MAX_SEGMENTS, BoundedSink, ProjectSinks
from everbell.integrations.job import read_result

MIB = 1_048_576

writes = st.lists(st.tuples(st.sampled_from(["out", "err"]), st.binary(max_size=40)), max_size=40)


def joined(chunks, stream=None):
    return b"".join(data for name, data in chunks if stream in (None, name))


def test_small_output_is_kept_whole_and_live():
    sink = BoundedSink(100)
    sink.write("out", b"a\x00\xff")
    sink.write("err", b"b")
    assert sink.drain() == [("out", b"a\x00\xff"), ("err", b"b")]
    assert sink.drain() == []
    sink.write("out", b"c")
    assert sink.finish() == [("out", b"c")]
    assert not sink.truncated
    assert sink.total_bytes == 5


def test_the_middle_is_dropped_and_counted():
    sink = BoundedSink(10)
    sink.write("out", b"0123456789abcdefghij")
    assert sink.drain() == [("out", b"01234")]
    assert sink.finish() == [("out", b"\n... 10 bytes dropped ...\n"), ("out", b"fghij")]
    assert sink.truncated
    assert sink.total_bytes == 20


def test_neither_late_writes_nor_a_second_finish_give_more():
    sink = BoundedSink(10)
    sink.write("out", b"a")
    sink.finish()
    sink.write("out", b"b")
    assert sink.finish() == []
    assert sink.total_bytes == 2
    assert sink.truncated


def test_chunks_are_bounded():
    sink = BoundedSink(4 * MAX_CHUNK)
    sink.write("out", b"x" * (2 * MAX_CHUNK - 1))
    assert [len(data) for _, data in sink.drain()] == [MAX_CHUNK, MAX_CHUNK - 1]


def test_byte_wise_ping_pong_is_bounded():
    sink = BoundedSink(1_000_000)
    for _ in range(3 * MAX_SEGMENTS):
        sink.write("out", b"o")
        sink.write("err", b"e")
    assert len(sink.finish()) <= 2 * MAX_SEGMENTS + 1
    assert sink.truncated
    assert sink.total_bytes == 6 * MAX_SEGMENTS


def test_limit_of_one_byte():
    sink = BoundedSink(1)
    sink.write("out", b"abc")
    assert sink.finish() == [("out", b"a"), ("out", b"\n... 2 bytes dropped ...\n")]


@given(writes, st.integers(1, 300))
def test_head_and_tail_are_what_was_written(items, limit):
    sink = BoundedSink(limit)
    early = []
    for stream, data in items:
        sink.write(stream, data)
        early += sink.drain()
    written = b"".join(data for _, data in items)
    kept = joined(early + sink.finish())
    assert sink.total_bytes == len(written)
    assert sink.dropped_bytes == max(0, len(written) - limit)
    if sink.truncated:
        marker = f"\n... {sink.dropped_bytes} bytes dropped ...\n".encode()
        tail = limit // 2
        end = written[len(written) - tail :]
        assert kept == written[: limit - tail] + marker + end
    else:
        assert kept == written


@given(writes)
def test_order_per_stream(items):
    sink = BoundedSink(10_000)
    for stream, data in items:
        sink.write(stream, data)
    chunks = sink.finish()
    for stream in ("out", "err"):
        assert joined(chunks, stream) == b"".join(data for name, data in items if name == stream)


def stored(sinks, project, size):
    """Return what is kept of a run that writes so many bytes."""
    sink = sinks.open(project)
    sink.write("out", b"x" * size)
    return b"".join(data for _, data in sink.drain() + sink.finish())


def test_a_project_that_writes_without_end_stores_little_more_than_its_daily_amount():
    limits = Settings(engine=Engine(max_project_output=200))
    now_s = [0.0]
    sinks = ProjectSinks(limits, lambda: now_s[0])
    assert stored(sinks, 1, 2 * MIB).count(b"x") == MIB
    total = sum(len(stored(sinks, 1, 2 * MIB)) for _ in range(3000))
    assert 190 * MIB < total < 201 * MIB
    last = stored(sinks, 1, 2 * MIB)
    assert b" bytes dropped: the project stores too much output (setting engine.max_" in last
    assert stored(sinks, 2, 2 * MIB).count(b"x") == MIB
    now_s[0] = 86_400.0
    assert stored(sinks, 1, 2 * MIB).count(b"x") == MIB


def test_short_output_is_kept_whole_and_a_limit_of_nothing_counts_nothing():
    sinks = ProjectSinks(Settings(), lambda: 0.0)
    assert stored(sinks, 1, 100) == b"x" * 100
    free = ProjectSinks(
        Settings(engine=Engine(max_project_output=0), execution=Execution(output_bytes=50)),
        lambda: 0.0,
    )
    for _ in range(100):
        assert stored(free, 1, 100).endswith(b" 50 bytes dropped ...\n" + b"x" * 25)


async def test_a_result_whose_middle_was_dropped_is_read_as_none():
    sink = BoundedSink(10)
    sink.write("result", b"[1,2,3,4,5,6,7,8,9]")
    chunks = [mock.Mock(stream=stream, data=data, offset=0) for stream, data in sink.finish()]
    services = mock.Mock()
    services.store.read_output = mock.AsyncMock(side_effect=[chunks, []])
    assert await read_result(services, mock.Mock()) is None
