"""Python imports this at its start if the folder is in ``PYTHONPATH``."""

import loopback_only

loopback_only.install()
