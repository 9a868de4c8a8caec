"""Signing in, people and API keys. Begin with ``sign_in``."""
