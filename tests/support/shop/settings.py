"""The settings of the shop."""

import os
import tempfile
from pathlib import Path

import django

BASE_DIR = Path(os.environ.get("SHOP_DIR") or tempfile.mkdtemp(prefix="everbell-shop-"))
SECRET_KEY = "for-tests-only"
DEBUG = bool(os.environ.get("SHOP_DEBUG"))
ALLOWED_HOSTS = ["*"]
USE_TZ = True
TIME_ZONE = "Europe/Paris"
STATIC_URL = "static/"
ROOT_URLCONF = "support.shop.urls"
INSTALLED_APPS = [
    "support.shop",
    "everbell.django",
    "django.contrib.admin",
    "django.contrib.auth",
    "django.contrib.contenttypes",
    "django.contrib.messages",
    "django.contrib.sessions",
    "django.contrib.staticfiles",
]
MIDDLEWARE = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.middleware.common.CommonMiddleware",
    "django.middleware.csrf.CsrfViewMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
]
TEMPLATES = [
    {
        "BACKEND": "django.template.backends.django.DjangoTemplates",
        "APP_DIRS": True,
        "OPTIONS": {
            "context_processors": [
                "django.template.context_processors.request",
                "django.contrib.auth.context_processors.auth",
                "django.contrib.messages.context_processors.messages",
            ]
        },
    }
]
MAILS = {"file_path": BASE_DIR / "mails"}
if django.VERSION >= (6, 1):
    MAILERS = {
        "default": {"BACKEND": "django.core.mail.backends.filebased.EmailBackend", "OPTIONS": MAILS}
    }
else:
    EMAIL_BACKEND = "django.core.mail.backends.filebased.EmailBackend"
    EMAIL_FILE_PATH = MAILS["file_path"]
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]

if _postgres := os.environ.get("SHOP_POSTGRES"):
    _port, _name = _postgres.split("/")
    DATABASES = {
        "default": {
            "ENGINE": "django.db.backends.postgresql_psycopg2",  # its name until Django 1.9
            "HOST": "127.0.0.1",
            "PORT": _port,
            "NAME": _name,
            "USER": "postgres",
        }
    }
else:
    DATABASES = {
        "default": {"ENGINE": "django.db.backends.sqlite3", "NAME": BASE_DIR / "db.sqlite3"}
    }

# Fast reactions, because tests wait for them.
EVERBELL = {
    "node.lease": 60,  # on a busy machine, a runner must not be declared dead
    "engine.poll": 0.2,
    "execution.shutdown_grace": 3,
    "execution.kill_grace": 0.5,
}
_BACKEND = {"BACKEND": "everbell.django.backend.EverbellBackend", "QUEUES": ["default", "mail"]}
TASKS = {
    "default": _BACKEND,
    "retrying": {**_BACKEND, "OPTIONS": {"retry": {"max": 1, "delay": 0.1}}},
    "hurried": {**_BACKEND, "OPTIONS": {"timeout": 0.2}},
    "expecting": {**_BACKEND, "OPTIONS": {"expect": {"text": "exported"}}},
    "apart": {**_BACKEND, "OPTIONS": {"mode": "subprocess"}},
}
SCHEDULED_JOBS = {
    "clear-sessions": {"command": "clearsessions", "schedule": "0 3 * * *"},
}
SCHEDULED_JOBS_EMAIL = "ops@example.com"
