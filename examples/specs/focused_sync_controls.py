#!/usr/bin/env python3
"""Focused file sync, quick reference: requests a file for a device, and controls the download interactively.

    export LARDER_TOKEN=...    # from: larder access add --scope admin
    export REQUESTS_CA_BUNDLE=...    # with the default certificate, a copy of the server's tls-cert.pem
    examples/specs/focused_sync_controls.py https://HOST:4918 PROJECT DEVICE FILE_ID

Type `pause`, `resume`, `cancel` or `request`, or an empty line to see the progress.
Requires `requests`. See docs/guide/compatibility.md.
"""

import os
import sys

import requests


def call(method, path, **options):
    headers = {"Authorization": "Bearer " + os.environ["LARDER_TOKEN"]}
    url = f"{SERVER}/api/projects/{PROJECT}/{path}"
    response = requests.request(method, url, headers=headers, timeout=60, **options)
    if not response.ok:
        sys.exit(f"{method} {path}: {response.text}")
    return response.json()


def main(peer_id, file_id):
    request = {"file_id": file_id, "device_id": peer_id, "priority": 10, "ttl_ms": 0}
    transfer_id = call("POST", "transfers", json=request)["id"]
    for line in sys.stdin:
        command = line.strip()
        if command == "request":
            # The device keeps what it received before a cancel, and only fetches the rest.
            transfer_id = call("POST", "transfers", json=request)["id"]
        elif command:
            call("PATCH", f"transfers/{transfer_id}", json={"action": command})
        progress = call("GET", f"transfers/{transfer_id}")
        print("{status}: {percentage_complete}% - {speed_human}".format(**progress), flush=True)


if __name__ == "__main__":
    if len(sys.argv) != 5 or "LARDER_TOKEN" not in os.environ:
        sys.exit(__doc__)
    SERVER, PROJECT, *arguments = sys.argv[1:]
    main(*arguments)
