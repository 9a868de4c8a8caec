"""The fork server of a job's pools (``pools``) imports this, so that each worker sets up Django."""

import os

import django

# The settings of a program that calls `settings.configure()` are unknown here.
if "DJANGO_SETTINGS_MODULE" in os.environ:
    # Not before the fork: the workers would share what modules create when they are imported, such
    # as connections and the state of random generators.
    os.register_at_fork(after_in_child=django.setup)
