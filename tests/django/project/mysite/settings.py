"""`shop` uses `@app.task`, and `billing` uses `django.tasks`. Tests append to a copy of this file."""

from pathlib import Path

import django

INSTALLED_APPS = ["shop", *["billing"] * (django.VERSION >= (6,)), "dibs.django"]
ROOT_URLCONF = "mysite.urls"
SECRET_KEY = "test"
TIME_ZONE = "Asia/Tokyo"
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
database = {"ENGINE": "django.db.backends.sqlite3", "NAME": Path(__file__).parent.parent / "site.db"}
DATABASES = {"default": database}
backend = {"BACKEND": "dibs.django.DibsBackend"}
TASKS = {"default": backend}
