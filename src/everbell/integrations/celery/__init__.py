"""Follows the schedule of a Celery application, in place of ``celery beat``.

``schedule`` reads its entries, ``jobs`` declares a job for each, and ``sending`` is what such a job
does. Celery isn't a dependency, so only functions import it.
"""
