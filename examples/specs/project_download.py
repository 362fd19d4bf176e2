#!/usr/bin/env python3
"""Sync/transfer architecture: downloads a file from a project, reports the progress, and verifies the hash.

    export LARDER_TOKEN=...    # from: larder access add
    export REQUESTS_CA_BUNDLE=...    # with the default certificate, a copy of the server's tls-cert.pem
    examples/specs/project_download.py https://HOST:4918 PROJECT /documents/report.pdf SHA256 TARGET

Prints the file's entry for the local manifest. Requires `requests`. See docs/guide/compatibility.md.
"""

import hashlib
import json
import os
import posixpath
import sys

import requests


def call(method, path, **options):
    headers = {"Authorization": "Bearer " + os.environ["LARDER_TOKEN"]}
    url = f"{SERVER}/api/projects/{PROJECT}/{path}"
    response = requests.request(method, url, headers=headers, timeout=60, **options)
    if not response.ok:
        sys.exit(f"{method} {path}: {response.text}")
    return response.json()


def list_files(folder):
    cursor = ""
    while cursor is not None:
        page = call("GET", "files-paginated", params={"path": folder, "cursor": cursor})
        yield from page["items"]
        cursor = page["next_cursor"]


def download(url, transfer, local_path):
    """Saves the content, and returns its hash."""
    digest = hashlib.sha256()
    headers = {"Authorization": "Bearer " + os.environ["LARDER_TOKEN"]}
    response = requests.get(SERVER + url, headers=headers, stream=True, timeout=60)
    response.raise_for_status()
    with open(local_path, "wb") as file:
        for block in response.iter_content(1 << 20):
            file.write(block)
            digest.update(block)
            call("PATCH", transfer, json={"status": "in_progress", "bytes_transferred": file.tell()})
    return digest.hexdigest()


def main(path, file_hash, local_path):
    if not any(file["path"] == path for file in list_files(posixpath.dirname(path))):
        sys.exit(f"{path} is not in the project")
    request = {"file_path": path, "file_hash": file_hash, "request_mode": "full"}
    response = call("POST", "files/download", json=request)
    transfer = "transfers/" + response["download_id"]
    if download(response["transfer_info"]["url"], transfer, local_path) != response["file"]["hash"]:
        call("PATCH", transfer, json={"status": "failed"})
        sys.exit(f"{path} arrived corrupted")
    synced_at = call("PATCH", transfer, json={"status": "completed"})["completed_at"]
    print(json.dumps({**response["file"], "local_path": local_path, "synced_at": synced_at}))


if __name__ == "__main__":
    if len(sys.argv) != 6 or "LARDER_TOKEN" not in os.environ:
        sys.exit(__doc__)
    SERVER, PROJECT, *arguments = sys.argv[1:]
    main(*arguments)
