"""Signs in to a dashboard with the link in its argument, and prints the first page."""

import http.cookiejar
import re
import sys
import urllib.parse
import urllib.request


def overview(link: str) -> str:
    """Sign in with a link, and return the first page, after loading its style sheet."""
    cookies = urllib.request.HTTPCookieProcessor(http.cookiejar.CookieJar())
    browser = urllib.request.build_opener(cookies, urllib.request.ProxyHandler({}))
    fields = re.findall(r'name="(csrf|link)" value="([^"]+)"', browser.open(link).read().decode())
    page = browser.open(link, urllib.parse.urlencode(fields).encode()).read().decode()
    browser.open(urllib.parse.urljoin(link, re.search(r'href="([^"]+\.css[^"]*)"', page)[1])).read()
    return page


if __name__ == "__main__":
    print(overview(sys.argv[1]))
