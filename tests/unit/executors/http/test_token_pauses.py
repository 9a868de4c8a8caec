"""How many tokens large numbers of refused callers cost."""

from everbell.executors.http.oauth.pauses import Caller, Pauses


class Node:
    """Replaces its token whenever the pauses allow that."""

    def __init__(self):
        self.pauses = Pauses()
        self.received_s = 0.0
        self.replacements = 0

    def refuse(self, job, now_s):
        callers = [Caller(job, is_check=False)]
        is_replaced = self.pauses.allow_replacement(callers, self.received_s, now_s)
        self.pauses.on_refused(callers, self.received_s)
        if is_replaced:
            self.replacements += 1
            self.received_s = now_s
            self.pauses.on_refused(callers, self.received_s)  # the repeated call
        return is_replaced


def test_10_000_refused_one_time_jobs_cost_ten_tokens():
    node = Node()

    for number in range(10_000):
        node.refuse(f"job-{number}", now_s=number * 0.6)

    assert node.replacements == 10


def test_1000_jobs_that_are_refused_each_minute_cost_few_tokens_in_an_hour():
    node = Node()

    for number in range(60_000):
        node.refuse(f"job-{number % 1000}", now_s=number * 0.06)

    assert node.replacements < 30


def test_refused_one_time_jobs_do_not_displace_the_history_of_a_working_job():
    node = Node()
    node.pauses.on_accepted([Caller("daily", is_check=False)])

    for number in range(30_000):
        node.refuse(f"job-{number}", now_s=1)

    assert node.refuse("daily", now_s=2)


def test_rare_refusals_of_one_time_jobs_do_not_lengthen_their_pause():
    node = Node()
    for day in range(10):
        node.refuse(f"job-{day}", now_s=day * 86400)

    assert node.refuse("next", now_s=9 * 86400 + 10)
