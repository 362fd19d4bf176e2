#!/usr/bin/env python3
"""Uploads a file in chunks. After an interruption, the same command sends only what is missing:

    export LARDER_TOKEN=...    # from: larder access create --scope write
    examples/upload.py https://HOST:4918 FILE PROJECT[/FOLDER]

It needs only Python's standard library. docs/guide/api.md describes the requests.
"""

import base64
import hashlib
import http.client
import json
import os
import sys
import time
import urllib.error
import urllib.request

# What a server or a proxy answers that is away or busy. All other errors are final.
LATER = (429, 502, 503, 504)


def call(method, address, body, **headers):
    """Sends bytes, or a value as JSON, and returns the answer."""
    if not isinstance(body, bytes):
        body = json.dumps(body).encode()
        headers["Content-Type"] = "application/json"
    headers["Authorization"] = "Bearer " + os.environ["LARDER_TOKEN"]
    request = urllib.request.Request(address, body, headers, method=method)
    with urllib.request.urlopen(request, timeout=60) as answer:
        return json.load(answer)


def description(path, state, destination):
    """Returns the request that starts an upload. If it is the same, the server continues an earlier one."""
    project, _, folder = destination.partition("/")
    seconds, nanoseconds = divmod(state.st_mtime_ns, 10**9)
    modified = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(seconds))
    return {
        "project": project,
        "file_path": folder and folder.rstrip("/") + "/",
        "file_name": os.path.basename(path),
        "total_size": state.st_size,
        "modified_at": f"{modified}.{nanoseconds:09}Z",
    }


def send_missing(file, state, address, size):
    """Sends the chunks that the server does not have. Returns the file if it was published before."""
    progress = call("PATCH", address, {})
    for part in progress["missing_ranges"]:
        for number in range(part["first"], part["last"] + 1):
            file.seek(number * size)
            chunk = file.read(size)
            if os.fstat(file.fileno()).st_mtime_ns != state.st_mtime_ns:
                sys.exit("the file was changed while it was uploaded")
            digest = base64.b64encode(hashlib.sha256(chunk).digest()).decode()
            headers = {"Content-Type": "application/octet-stream", "Content-Digest": f"sha-256=:{digest}:"}
            call("POST", f"{address}/chunks/{number}", chunk, **headers)
    return progress["file"]


def main(server, path, destination):
    with open(path, "rb") as file:
        state = os.fstat(file.fileno())
        upload = call("POST", server + "/api/uploads", description(path, state, destination))
        address = f"{server}/api/uploads/{upload['id']}"
        published = None
        while not published:
            try:
                published = send_missing(file, state, address, upload["chunk_size"])
            except (OSError, http.client.HTTPException) as error:
                if isinstance(error, urllib.error.HTTPError) and error.code not in LATER:
                    raise
                print(f"{error}: trying again", file=sys.stderr)
                time.sleep(1)
        print("uploaded", published["path"])


if __name__ == "__main__":
    if len(sys.argv) != 4 or "LARDER_TOKEN" not in os.environ:
        sys.exit(__doc__)
    try:
        main(*sys.argv[1:])
    except urllib.error.HTTPError as error:
        sys.exit(f"{error}: {error.read().decode()}")
    except OSError as error:
        sys.exit(str(error))
