"""The server on this machine: its settings, its process and the demo."""
