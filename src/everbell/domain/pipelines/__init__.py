"""Pipelines: jobs that follow (``then``) or wait for (``needs``) other jobs."""
