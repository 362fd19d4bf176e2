#!/usr/bin/env python3
"""Uploads a file in chunks. If interrupted, run the same command again to send only the missing chunks:

    export LARDER_TOKEN=...    # from: larder access add --scope write
    export SSL_CERT_FILE=...   # with the default certificate, a copy of the server's tls-cert.pem
    examples/upload.py https://HOST:4918 FILE PROJECT[/FOLDER]

Requires only the Python standard library. docs/guide/api.md describes the requests.
"""

import base64
import hashlib
import http.client
import json
import os
import ssl
import sys
import time
import urllib.error
import urllib.request

# Statuses that mean the server is unreachable or busy. They can also come from a proxy. Others are fatal.
RETRYABLE = (429, 502, 503, 504)


def call(method, url, body, **headers):
    """Sends a request and returns the parsed response. A body that is not bytes is encoded as JSON."""
    if not isinstance(body, bytes):
        body = json.dumps(body).encode()
        headers["Content-Type"] = "application/json"
    headers["Authorization"] = "Bearer " + os.environ["LARDER_TOKEN"]
    request = urllib.request.Request(url, body, headers, method=method)
    try:
        with urllib.request.urlopen(request, timeout=60) as response:
            return json.load(response)
    except urllib.error.URLError as error:
        if isinstance(error.reason, ssl.SSLCertVerificationError):
            sys.exit(f"{error.reason}: set SSL_CERT_FILE to a copy of the server's tls-cert.pem")
        raise


def upload_request(path, stat, destination):
    """Returns the request body that starts an upload. An identical request resumes the earlier upload."""
    project, _, folder = destination.partition("/")
    seconds, nanoseconds = divmod(stat.st_mtime_ns, 10**9)
    modified = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(seconds))
    return {
        "project": project,
        "file_path": folder and folder.rstrip("/") + "/",
        "file_name": os.path.basename(path),
        "total_size": stat.st_size,
        "modified_at": f"{modified}.{nanoseconds:09}Z",
    }


def send_missing(file, stat, url, size):
    """Sends the chunks that the server is missing. Returns the file if the upload was already complete."""
    progress = call("PATCH", url, {})
    for part in progress["missing_ranges"]:
        for number in range(part["first"], part["last"] + 1):
            file.seek(number * size)
            chunk = file.read(size)
            if os.fstat(file.fileno()).st_mtime_ns != stat.st_mtime_ns:
                sys.exit("the file was changed while it was uploaded")
            digest = base64.b64encode(hashlib.sha256(chunk).digest()).decode()
            headers = {"Content-Type": "application/octet-stream", "Content-Digest": f"sha-256=:{digest}:"}
            call("POST", f"{url}/chunks/{number}", chunk, **headers)
    return progress["file"]


def main(server, path, destination):
    with open(path, "rb") as file:
        stat = os.fstat(file.fileno())
        upload = call("POST", server + "/api/uploads", upload_request(path, stat, destination))
        url = f"{server}/api/uploads/{upload['id']}"
        uploaded_file = None
        while not uploaded_file:
            try:
                uploaded_file = send_missing(file, stat, url, upload["chunk_size"])
            except (OSError, http.client.HTTPException) as error:
                if isinstance(error, urllib.error.HTTPError) and error.code not in RETRYABLE:
                    raise
                print(f"{error}: trying again", file=sys.stderr)
                time.sleep(1)
        print("uploaded", uploaded_file["path"])


if __name__ == "__main__":
    if len(sys.argv) != 4 or "LARDER_TOKEN" not in os.environ:
        sys.exit(__doc__)
    try:
        main(*sys.argv[1:])
    except urllib.error.HTTPError as error:
        sys.exit(f"{error}: {error.read().decode()}")
    except OSError as error:
        sys.exit(str(error))
