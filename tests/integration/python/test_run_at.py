"""``run_at`` of a Python job, in virtual time."""

from datetime import UTC, datetime, timedelta

import pytest

from everbell import Everbell
from everbell.domain.errors import ValidationError
from everbell.testing.kit import freeze


@pytest.mark.system
def test_calls_arrive_at_their_times_with_their_arguments():
    app = Everbell("shop", timezone="Europe/Berlin")

    @app.job(overlap="allow")
    def remind(user=0, when=""):
        return [user, when]

    with freeze(app, "2027-01-01T00:00:00Z") as time:
        whens = (timedelta(days=40), "tomorrow 09:00", datetime(2027, 1, 3, tzinfo=UTC), "5m")
        asked = [time.perform(remind.run_at(it, user=n, when="w")) for n, it in enumerate(whens)]
        time.perform(asked[3].cancel())
        with pytest.raises(ValidationError, match="is not a time"):
            time.perform(remind.run_at("soon"))
        assert time.runs(remind) == []
        assert time.perform(remind.runs()) == []
        time.advance(days=3)
        assert time.ran(remind) == ["2027-01-02T08:00:00Z", "2027-01-03T00:00:00Z"]
        time.advance(days=37)
        run = time.last(remind)
        assert run.slot == "2027-02-10T00:00:00Z"
        assert run.result == [0, "w"]


@pytest.mark.system
def test_a_key_moves_and_cancels_a_call_and_the_function_keeps_its_own_key():
    app = Everbell("shop")

    @app.job(overlap="allow")
    def remind(key=""):
        return key

    with freeze(app, "2027-01-01T00:00:00Z") as time:
        for own_key in ("moved", "cancelled", "customer-7:a"):
            time.perform(remind.keyed(own_key).run_at("1h", key="stale"))
        moved = time.perform(remind.keyed("moved").run_at("2h", key="fresh"))
        time.perform(remind.keyed("cancelled").cancel())
        assert time.perform(remind.cancel_prefix("customer-7:")) == 1
        assert time.perform(remind.keyed("moved").get()).id == moved.id

        time.advance(days=1)

        assert time.ran(remind) == ["2027-01-01T02:00:00Z"]
        assert time.last(remind).result == "fresh"
