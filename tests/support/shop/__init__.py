"""A Django project with scheduled jobs, for tests: settings, one application, ``manage.py``.

``SHOP_DIR`` is its directory. ``SHOP_POSTGRES`` is the port and name of a PostgreSQL database;
without it, the project uses SQLite.
"""

import os
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import patch

SETTINGS = {"DJANGO_SETTINGS_MODULE": "support.shop.settings"}


@contextmanager
def shop_in(directory: Path) -> Iterator[Path]:
    """Use the shop in this process, and in those that it starts, with an empty SQLite database."""
    import django
    from django.conf import settings
    from django.db import connection
    from django.test import override_settings

    with (
        patch.dict(os.environ, SETTINGS, SHOP_DIR=str(directory)),
        # The shop plays a real installation, although pytest runs in this process.
        patch("everbell.django.under_test._is_pytest_process", return_value=False),
    ):
        django.setup()
        # Django sets the time zone of the whole process; later tests must not inherit it.
        os.environ["TZ"] = settings.TIME_ZONE
        time.tzset()
        connection.close()
        connection.settings_dict["NAME"] = directory / "db.sqlite3"
        with override_settings(BASE_DIR=directory):
            yield directory
        connection.close()
    time.tzset()
