"""The dashboard: pages that are rendered on the server, and call the same use cases as the API.

Start with ``shared.visit``, which has a page's declaration and what its handler receives.
``app`` takes a request to that handler, ``shared.render`` produces the HTML, and ``cluster`` has
typical pages and forms.
"""
