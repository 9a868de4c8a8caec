"""What `tests/integration/answers` needs: jobs with known answers, and a reader per interface."""
