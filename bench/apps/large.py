"""The imports and the job of a large application, for `bench.features.preload`."""

import os
import time
from importlib import import_module

import django
from django.conf import settings

_APPS = ("admin", "auth", "contenttypes", "messages", "sessions")

settings.configure(INSTALLED_APPS=[f"django.contrib.{name}" for name in _APPS], SECRET_KEY="bench")
django.setup()
import_module("pandas")


def work() -> None:
    """Record when the job ran, and in which process."""
    with open(os.environ["BENCH_RECORD"], "a") as record:  # noqa: PTH123
        record.write(f"{time.monotonic()} {os.getpid()}\n")
