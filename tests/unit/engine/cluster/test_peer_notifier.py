from everbell.domain.errors import StoreUnavailable
from everbell.domain.run import RunKey
from everbell.engine.base.dependencies import Transports
from everbell.engine.cluster.peer_notifier import OFFERS_MAX, PeerNotifier
from everbell.engine.running.intake import Intake
from everbell.ports.queue import Offer
from support.virtual.engine_bench import BASE_US, SimClock, passes, virtually

KEYS = [RunKey(BASE_US + number, 1) for number in range(4)]


class Queue:
    """Keeps what is offered until it is taken, and what was taken until it is done."""

    def __init__(self) -> None:
        self.healthy = True
        self.problem = ""
        self.offered: list[tuple[RunKey, ...]] = []
        self.done_ids: list[str] = []
        self.asked: list[int] = []

    async def offer(self, keys):
        if self.healthy:
            self.offered.append(tuple(keys))

    async def take(self, limit, wait_s):
        self.asked.append(limit)
        if not self.offered:
            await SimClock(BASE_US).sleep(wait_s)
            return []
        keys = self.offered.pop(0)
        return [Offer(id=str(len(self.asked)), keys=keys)]

    async def done(self, offers):
        self.done_ids += [offer.id for offer in offers]

    async def close(self):
        return None


class Bell:
    def __init__(self) -> None:
        self.rings = 0

    async def notify(self):
        self.rings += 1

    def listen(self, heard):
        return None

    async def close(self):
        return None


def failed(name: str, error: BaseException) -> None:
    raise AssertionError(name) from error


def notifier(queue: Queue | None, bell: Bell | None) -> PeerNotifier:
    transports = Transports(queue, (bell,) if bell else ())
    one = PeerNotifier(SimClock(BASE_US), transports, lambda: None)
    one.start(failed)
    return one


def test_keys_of_one_moment_are_one_offer_and_ring_no_bell():
    async def story():
        queue, bell = Queue(), Bell()
        one = notifier(queue, bell)
        one.offer(KEYS[:2])
        one.offer(KEYS[2:])
        await passes(1)
        assert queue.offered == [tuple(KEYS)]
        assert bell.rings == 0
        await one.stop()

    virtually(story())


def test_workers_are_woken_to_look_where_no_offer_reaches_them():
    async def story():
        queue, bell = Queue(), Bell()
        lost, none = notifier(queue, bell), notifier(None, bell)
        queue.healthy = False
        lost.offer(KEYS)
        await passes(1)
        assert bell.rings == 1
        none.offer(KEYS)
        await passes(1)
        assert bell.rings == 2
        await lost.stop()
        await none.stop()

    virtually(story())


def test_rings_that_follow_closely_are_one():
    async def story():
        bell = Bell()
        one = notifier(None, bell)
        for _ in range(20):
            one.notify()
            await passes(0.001)
        await passes(1)
        assert 1 <= bell.rings <= 3
        await one.stop()

    virtually(story())


def test_offers_that_wait_are_bounded():
    async def story():
        queue = Queue()
        one = PeerNotifier(SimClock(BASE_US), Transports(queue), lambda: None)
        one.offer(RunKey(number, 1) for number in range(OFFERS_MAX + 5))
        one.start(failed)
        await passes(1)
        assert sum(map(len, queue.offered)) == OFFERS_MAX
        await one.stop()

    virtually(story())


def intake(queue: Queue, capacity: int) -> tuple[Intake, list[RunKey]]:
    claimed: list[RunKey] = []

    async def claim(keys):
        claimed.extend(keys)

    one = Intake(SimClock(BASE_US), queue, offers_wanted=lambda: capacity, claim_offered=claim)
    one.start(failed)
    return one, claimed


def test_offers_are_done_once_their_runs_are_claimed():
    async def story():
        queue = Queue()
        one, claimed = intake(queue, 7)
        queue.offered = [tuple(KEYS[:3]), tuple(KEYS[3:])]
        await passes(3)
        assert claimed == KEYS
        assert queue.done_ids == ["1", "2"]
        assert set(queue.asked) == {7}
        await one.stop()

    virtually(story())


def test_what_comes_when_there_is_no_room_any_more_is_offered_to_others():
    async def story():
        queue = Queue()
        one, claimed = intake(queue, 7)
        rooms = [7, 0]
        one._offers_wanted = lambda: rooms.pop(0) if len(rooms) > 1 else rooms[0]
        queue.offered = [tuple(KEYS)]
        await passes(3)
        assert claimed == []
        assert queue.offered == [tuple(KEYS)]
        assert queue.done_ids == ["1"]
        await one.stop()

    virtually(story())


def test_nothing_is_taken_without_room():
    async def story():
        queue = Queue()
        queue.offered = [tuple(KEYS)]
        one, claimed = intake(queue, 0)
        await passes(1)
        assert claimed == []
        assert queue.asked == []
        await one.stop()

    virtually(story())


def test_an_offer_whose_claim_failed_is_not_done():
    async def story():
        queue = Queue()
        one, _ = intake(queue, 5)

        async def away(_keys):
            raise StoreUnavailable("away")

        one._claim_offered = away
        queue.offered = [tuple(KEYS)]
        await passes(3)
        assert queue.done_ids == []
        assert not queue.offered
        await one.stop()

    virtually(story())
