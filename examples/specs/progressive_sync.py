#!/usr/bin/env python3
"""Progressive sync: uploads a file in chunks, selects its folder for a device, and schedules a daily sync.

    export LARDER_TOKEN=...    # from: larder access add --scope admin
    export REQUESTS_CA_BUNDLE=...    # with the default certificate, a copy of the server's tls-cert.pem
    examples/specs/progressive_sync.py https://HOST:4918 DEVICE FILE /Videos

Requires `requests`. See docs/guide/compatibility.md.
"""

import hashlib
import os
import sys

import requests


def call(method, path, **options):
    headers = {"Authorization": "Bearer " + os.environ["LARDER_TOKEN"]}
    url = f"{SERVER}/api/sync/{path}"
    response = requests.request(method, url, headers=headers, timeout=60, **options)
    if not response.ok:
        sys.exit(f"{method} {path}: {response.text}")
    return response.json()


def upload(device_id, path, folder):
    name = os.path.basename(path)
    request = {
        "device_id": device_id,
        "file_path": f"{folder}/{name}",
        "file_name": name,
        "total_size": os.path.getsize(path),
    }
    started = call("POST", "upload/start", json=request)
    with open(path, "rb") as file:
        for number in range(started["total_chunks"]):
            chunk = file.read(started["chunk_size"])
            progress = call(
                "POST",
                f"upload/{started['upload_id']}/chunk/{number}",
                files={"chunk_file": chunk},
                data={"chunk_hash": hashlib.sha256(chunk).hexdigest()},
            )
            print(f"Uploaded: {progress['progress_percent']}%")


def main(device_id, path, folder):
    print("Upload limit:", call("GET", "bandwidth/limit")["upload_speed_limit"])
    upload(device_id, path, folder)

    folders = [{"path": folder, "enabled": True, "include_subfolders": True}]
    selection = call("POST", "selective/configure", json={"device_id": device_id, "folders": folders})
    print("Folders configured:", selection["folders_configured"])

    schedule = {
        "device_id": device_id,
        "schedule_type": "daily",
        "time_of_day": "02:00",
        "sync_deletions": True,
        "resolve_conflicts": "keep_newest",
    }
    print("Next sync:", call("POST", "schedule/create", json=schedule)["next_run_at"])


if __name__ == "__main__":
    if len(sys.argv) != 5 or "LARDER_TOKEN" not in os.environ:
        sys.exit(__doc__)
    SERVER, *arguments = sys.argv[1:]
    main(*arguments)
