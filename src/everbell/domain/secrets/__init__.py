"""Secrets: encrypting them, filling them in and hiding them."""
