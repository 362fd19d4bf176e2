"""Looks up messages in the user's language. Each language of the web app has a JSON file here."""

import json
from pathlib import Path

from gi.repository import GLib


def _load():
    files = [Path(__file__).with_name(f"{language}.json") for language in [*GLib.get_language_names(), "en"]]
    return json.loads(next(file for file in files if file.exists()).read_bytes())


_TEXTS = _load()


def has_text(key):
    return key in _TEXTS


def text(key, **values):
    return _TEXTS[key].format(**values)


def author(by):
    """Returns a person and a device as the commands show them, or "" if both are unknown."""
    user, device = by["user"], by["device"]
    return f"{user} ({device})" if user and device else user or device or ""
