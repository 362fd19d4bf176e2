#!/usr/bin/env python3
"""Chunked file transfer: sends a file to another participant of a room, in chunks over the WebSocket.

    export REQUESTS_CA_BUNDLE=...    # with the default certificate, a copy of the server's tls-cert.pem
    examples/specs/room_transfer.py https://HOST:4918 ROOM PROOF receive FILE [--binary]
    examples/specs/room_transfer.py https://HOST:4918 ROOM PROOF send FILE [--binary]

Open the room with `POST /api/rooms`, and start the receiver first. `--binary` uses binary frames instead of
base64. Requires `requests` and `websockets`. See docs/guide/compatibility.md.
"""

import asyncio
import base64
import hashlib
import json
import os
import ssl
import sys

import requests
import websockets

CHUNK_SIZE = 64 * 1024


async def messages(socket):
    """Yields each message, with the `data` of a chunk as bytes. Stops the program if the transfer fails."""
    while True:
        frame = await socket.recv()
        if isinstance(frame, bytes):
            header, data = frame.split(b"\n", 1)
            message = {**json.loads(header), "data": data}
        else:
            message = json.loads(frame)
            message["data"] = base64.b64decode(message.get("data", ""))
        if message["type"] == "ERROR" or message.get("status") in ("failed", "cancelled", "rejected"):
            sys.exit(frame)
        yield message


async def send(socket, file, binary):
    size = os.path.getsize(file.name)
    total_chunks = (size + CHUNK_SIZE - 1) // CHUNK_SIZE

    async def send_chunks(transfer_id, indexes):
        for index in indexes:
            data = os.pread(file.fileno(), CHUNK_SIZE, index * CHUNK_SIZE)
            chunk = {
                "transfer_id": transfer_id,
                "chunk_index": index,
                "total_chunks": total_chunks,
                "chunk_size": CHUNK_SIZE,
                "checksum": hashlib.sha256(data).hexdigest(),
            }
            if binary:
                await socket.send(json.dumps(chunk).encode() + b"\n" + data)
            else:
                await socket.send(json.dumps({**chunk, "data": base64.b64encode(data).decode()}))

    offer = {"filename": os.path.basename(file.name), "size": size, "chunks": total_chunks}
    await socket.send(json.dumps({"type": "FILE_SHARE_OFFER", **offer}))
    sending = None
    async for message in messages(socket):
        if message["type"] == "FILE_SHARE_ACCEPT" and not sending:
            sending = asyncio.create_task(send_chunks(message["transfer_id"], range(total_chunks)))
        elif message["type"] == "FILE_SHARE_RESEND":
            await send_chunks(message["transfer_id"], [message["chunk_index"]])
        elif message["type"] == "FILE_SHARE_COMPLETE" and message["transfer"]["verified"]:
            return print("Sent", message["transfer_id"])


async def receive(socket, file, binary):
    print("Waiting for an offer", flush=True)
    transfer_id = None
    async for message in messages(socket):
        if message["type"] == "FILE_SHARE_OFFER" and not transfer_id:
            transfer_id = message["transfer_id"]
            accept = {"type": "FILE_SHARE_ACCEPT", "transfer_id": transfer_id}
            await socket.send(json.dumps({**accept, "delivery": "binary"} if binary else accept))
        elif "chunk_index" in message and message["transfer_id"] == transfer_id:
            if hashlib.sha256(message["data"]).hexdigest() != message["checksum"]:
                sys.exit("a chunk arrived corrupted")
            os.pwrite(file.fileno(), message["data"], message["chunk_index"] * message["chunk_size"])
        elif message["type"] == "FILE_SHARE_COMPLETE":
            await socket.send(json.dumps({"type": "FILE_SHARE_COMPLETE", "transfer_id": transfer_id}))
            return print("Received", transfer_id)


async def main(server, room, proof, role, path, flag=None):
    joined = requests.post(f"{server}/api/rooms/{room}/join", json={"proof": proof}, timeout=60)
    joined.raise_for_status()
    url = f"ws{server.removeprefix('http')}/api/rooms/{room}/ws"
    # websockets 14 renamed this argument.
    headers = "additional_headers" if int(websockets.__version__.split(".")[0]) >= 14 else "extra_headers"
    # The server sends pings itself, and does not answer ours while it holds back a sender.
    options = {headers: {"Larder-Room": joined.json()["token"]}, "ping_interval": None}
    if url.startswith("wss:"):
        # Unlike requests, websockets does not read this variable.
        options["ssl"] = ssl.create_default_context(cafile=os.environ.get("REQUESTS_CA_BUNDLE"))
    transfer, mode = {"send": (send, "rb"), "receive": (receive, "wb")}[role]
    async with websockets.connect(url, **options) as socket:
        with open(path, mode) as file:
            await transfer(socket, file, flag == "--binary")


if __name__ == "__main__":
    if len(sys.argv) not in (6, 7):
        sys.exit(__doc__)
    asyncio.run(main(*sys.argv[1:]))
