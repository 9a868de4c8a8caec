"""Which alerts cover a job, and whether their messages arrive."""

from everbell.usecases.alerts.deliveries import SEARCHED, Delivery, covering, last, recent

__all__ = ["SEARCHED", "Delivery", "covering", "last", "recent"]
