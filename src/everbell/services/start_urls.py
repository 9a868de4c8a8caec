"""Starts a job for a request to its start URL."""

from everbell.usecases.urls.start_urls import MAX_WAITING, Delivery, start

__all__ = ["MAX_WAITING", "Delivery", "start"]
