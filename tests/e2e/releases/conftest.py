"""What the tests of releases share."""

import pytest

from support.servers.rqlite_cluster import RqliteCluster


@pytest.fixture
def url(request, database):
    if database == "postgres":
        server = request.getfixturevalue("postgres_server")
        return server.url(server.new_database())
    if database == "rqlite":
        cluster = RqliteCluster()
        request.addfinalizer(cluster.close)
        return cluster.url
    return ""
