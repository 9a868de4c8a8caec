"""Finds the job of a ping URL or a start URL."""

from everbell.usecases.urls.job_urls import Purpose, find_job, url_of

__all__ = ["Purpose", "find_job", "url_of"]
