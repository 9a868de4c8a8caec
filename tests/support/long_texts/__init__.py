"""Fills every text that a request can have with repeated fragments, and measures what that costs.

``syntax`` has the fragments. ``api_inputs`` and ``page_inputs`` find the texts in the product's
tables. ``site`` answers the requests, and ``judge`` compares their costs.
"""
