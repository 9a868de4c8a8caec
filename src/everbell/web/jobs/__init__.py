"""The list of jobs (``jobs``), the page of one (``job``), its form and its buttons."""
