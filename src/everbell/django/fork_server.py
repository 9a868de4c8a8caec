"""Importing this module sets up Django. It is for the fork server of a job's pools (``pools``)."""

from __future__ import annotations

import os

import django
from django.db import connections

# The settings of a program that calls `settings.configure()` are unknown here. An error would end
# the fork server, and so break even the pools that don't use Django.
if "DJANGO_SETTINGS_MODULE" in os.environ:
    django.setup()
    connections.close_all()  # all workers would share a connection that an application has opened
