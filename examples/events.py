#!/usr/bin/env python3
"""Prints a project's events, one per line. If interrupted, run the same command again to resume:

    export LARDER_TOKEN=...    # from: larder access add
    export SSL_CERT_FILE=...   # with the default certificate, a copy of the server's tls-cert.pem
    examples/events.py https://HOST:4918 PROJECT CURSOR_FILE

Requires only the Python standard library. docs/guide/api.md describes the events.
"""

import http.client
import json
import os
import ssl
import sys
import time
import urllib.error
import urllib.parse
import urllib.request

# Statuses that mean the server is unreachable or busy. They can also come from a proxy.
RETRYABLE = (429, 502, 503, 504)
# The server responds with this status if it no longer has the events after a cursor.
CURSOR_EXPIRED = 409


def read(url, cursor):
    """Returns the events after a cursor, and the next cursor. Without a cursor, returns no events."""
    if cursor:
        url += "?" + urllib.parse.urlencode({"since": cursor})
    headers = {"Authorization": "Bearer " + os.environ["LARDER_TOKEN"]}
    with urllib.request.urlopen(urllib.request.Request(url, headers=headers), timeout=60) as response:
        return json.load(response)


def exit_if_untrusted(error):
    """Exits if the error is about the server's certificate, because a retry would not help."""
    if isinstance(getattr(error, "reason", None), ssl.SSLCertVerificationError):
        sys.exit(f"{error.reason}: set SSL_CERT_FILE to a copy of the server's tls-cert.pem")


def save(path, cursor):
    """Replaces the file atomically, so that an interruption leaves either the old cursor or the new one."""
    with open(path + ".new", "w", encoding="ascii") as file:
        file.write(cursor)
    os.replace(path + ".new", path)


def main(server, project, path):
    url = f"{server}/api/projects/{urllib.parse.quote(project, safe='')}/events"
    cursor = ""
    if os.path.exists(path):
        with open(path, encoding="ascii") as file:
            cursor = file.read()
    while True:
        try:
            page = read(url, cursor)
        except (OSError, http.client.HTTPException) as error:
            exit_if_untrusted(error)
            status = error.code if isinstance(error, urllib.error.HTTPError) else None
            if status == CURSOR_EXPIRED and cursor:
                print("events are missing: list the project again", file=sys.stderr)
                cursor = ""
            elif status is None or status in RETRYABLE:
                print(f"{error}: trying again", file=sys.stderr)
                time.sleep(1)
            else:
                raise
            continue
        for event in page["events"]:
            print(json.dumps(event), flush=True)
        # Save the cursor after printing, so that an interruption may repeat events but never loses any.
        if page["cursor"] != cursor:
            cursor = page["cursor"]
            save(path, cursor)
        if not page["more"]:
            time.sleep(1)


if __name__ == "__main__":
    if len(sys.argv) != 4 or "LARDER_TOKEN" not in os.environ:
        sys.exit(__doc__)
    try:
        main(*sys.argv[1:])
    except urllib.error.HTTPError as error:
        sys.exit(f"{error}: {error.read().decode()}")
    except KeyboardInterrupt:
        pass
