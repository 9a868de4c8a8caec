"""Private servers on loopback, such as databases and proxies, and a browser."""
