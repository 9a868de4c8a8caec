"""Sends the forms of the jobs' pages in Django's admin, as a browser does."""

import re
from html import unescape

_HIDDEN = re.compile(r'<input type="hidden" name="([^"]+)" value="([^"]*)"')


def send(browser, page, **typed):
    """Send the only form in the content of a page, and return the page after it."""
    content = page.text.partition('id="content-start"')[2]
    fields = {}
    for name, value in _HIDDEN.findall(content):
        fields.setdefault(name, []).append(unescape(value))
    action = re.search(r'<form method="post" action="([^"]+)"', content)
    address = unescape(action[1]) if action else page.wsgi_request.get_full_path()
    return browser.post(address, fields | typed, follow=True)


def release(browser, address, missed):
    """Open the form of a release, send it, and accept any question. Return the page after it."""
    page = send(browser, browser.get(address), missed=missed)
    return send(browser, page) if "Release anyway" in page.text else page
