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
