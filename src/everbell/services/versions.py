"""What each version of a job changed, and bringing an earlier one back."""

from everbell.usecases.history.versions import Version, history, restore

__all__ = ["Version", "history", "restore"]
