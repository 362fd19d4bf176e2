"""Uploads a file with tuspy, resuming an unfinished upload if there is one. Arguments: URL, file,
destination name, and a state file for unfinished uploads."""

import os
import sys

from tusclient.client import TusClient
from tusclient.storage.filestorage import FileStorage

url, path, name, unfinished = sys.argv[1:]
client = TusClient(url, headers={"Authorization": "Bearer " + os.environ["LARDER_TOKEN"]})
uploader = client.uploader(
    path,
    chunk_size=1 << 20,
    metadata={"filename": name, "project": "home"},
    store_url=True,
    url_storage=FileStorage(unfinished),
    upload_checksum=True,
)
uploader.upload()
