#!/usr/bin/env python3
"""Focused file sync: makes a device fetch a file, and prints the progress until the file is complete.

    export LARDER_TOKEN=...    # from: larder access add --scope admin
    export REQUESTS_CA_BUNDLE=...    # with the default certificate, a copy of the server's tls-cert.pem
    examples/specs/focused_sync.py https://HOST:4918 PROJECT DEVICE FILE_ID

Requires `requests`. See docs/guide/compatibility.md.
"""

import os
import sys
import time

import requests


def call(method, path, **options):
    headers = {"Authorization": "Bearer " + os.environ["LARDER_TOKEN"]}
    url = f"{SERVER}/api/projects/{PROJECT}/{path}"
    response = requests.request(method, url, headers=headers, timeout=60, **options)
    if not response.ok:
        sys.exit(f"{method} {path}: {response.text}")
    return response.json()


def request_file_sync(file_id, peer_id, priority, ttl_ms):
    request = {"file_id": file_id, "device_id": peer_id, "priority": priority, "ttl_ms": ttl_ms}
    return call("POST", "transfers", json=request)["id"]


def get_file_download_progress(transfer_id):
    return call("GET", f"transfers/{transfer_id}")


def main(peer_id, file_id):
    transfer_id = request_file_sync(file_id, peer_id, priority=10, ttl_ms=0)
    while True:
        progress = get_file_download_progress(transfer_id)
        line = "{filename}: {percentage_complete}% of {size_human} ({speed_human})"
        print(line.format(**progress), flush=True)
        if progress["is_complete"]:
            print("Download finished!")
            return
        if progress["status"] in ("failed", "cancelled"):
            sys.exit(progress["error_message"] or progress["status"])
        time.sleep(0.25)


if __name__ == "__main__":
    if len(sys.argv) != 5 or "LARDER_TOKEN" not in os.environ:
        sys.exit(__doc__)
    SERVER, PROJECT, *arguments = sys.argv[1:]
    main(*arguments)
