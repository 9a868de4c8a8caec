"""How long tests search with random input. ``make test-deep`` raises the effort."""

import os

EFFORT = int(os.environ.get("EFFORT", "1"))
