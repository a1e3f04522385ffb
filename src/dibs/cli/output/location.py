"""Names the broker in an empty answer and in a "not found" error. Their usual cause is the wrong broker."""

import argparse
import sys

from dibs.app import Dibs
from dibs.text.escaping import visible
lazy from dibs.worker.django_advice import lacks_manage


def describe_broker(app: Dibs) -> str:
    """Return the broker's absolute path or its URL without the password, and the app's namespace."""
    return app.broker.location + (f" (namespace {app.namespace})" if app.namespace else "")


def with_broker(text: str, app: Dibs) -> str:
    """Return a message that names the broker once."""
    location, described = app.broker.location, describe_broker(app)
    return text.replace(location, described, 1) if location in text else f"{text} The broker is {described}."


def broker_advice(options: argparse.Namespace) -> str:
    """Return a sentence to append that says how to choose the broker, unless the options have chosen it."""
    if options.app or options.url:
        return ""
    django = " In a Django project, run the command through `python manage.py dibs`." * lacks_manage()
    return f" If your app uses another broker, pass --app or --url.{django}"


def print_broker(app: Dibs, options: argparse.Namespace) -> None:
    """Name the broker after an empty answer. This goes to stderr, because scripts read the answer."""
    if not getattr(options, "json", False):
        sys.stdout.flush()
        print(visible(f"dibs: The broker is {describe_broker(app)}.{broker_advice(options)}"), file=sys.stderr)
