"""Real and made-up machines with cron, systemd and shells, and a fresh clone."""
