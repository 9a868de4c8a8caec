"""Python imports this at its start if the folder is in ``PYTHONPATH``."""

import gc

import loopback_only

loopback_only.install()
gc.set_threshold(50_000)  # tests start hundreds of programs, and imports leave no garbage
