"""Walks all pages and forms of a site, and checks rules that hold for each of them."""
