#!/usr/bin/env python3
"""Unpacks the newest restore point of a Larder backup into a data directory for export.py, without Larder.

    pip install blake3 'pynacl>=1.6' zstandard
    python3 unpack-backup.py BACKUP_DIR DATA_DIR --key FILE

This script follows docs/format/backup.md and shares no code with Larder. Copy a bucket to a directory first.
It stops with status 1 if an object that it needs is missing or damaged. PyNaCl needs a CPU with AES
instructions, which a Raspberry Pi 4 lacks.
"""

import argparse
import io
import sys
from pathlib import Path

import zstandard
from blake3 import blake3
from nacl.bindings import crypto_aead_aes256gcm_decrypt as decrypt
from nacl.exceptions import CryptoError

MANIFEST, DELTA = 0, 1
FRAME_SIZE, FRAME_OVERHEAD = 65536, 40


class Postcard(io.BytesIO):
    """Reads the fields of a structure."""

    def uint(self):
        value = shift = 0
        while (byte := self.read(1)[0]) >= 128:
            value |= (byte - 128) << shift
            shift += 7
        return value | byte << shift

    def bytes(self):
        return self.read(self.uint())

    def option(self, read):
        return read() if self.uint() else None

    def uints(self, count):
        return [self.uint() for _ in range(count)]


class Backup:
    """Decrypts and authenticates objects."""

    def __init__(self, folder, key):
        self.folder = folder
        self.key = blake3(key, derive_key_context="larder 2026 copy of the log").digest()

    def numbers(self, prefix):
        return [int(path.name, 16) for path in (self.folder / prefix).glob("[0-9a-f]" * 8)]

    def read(self, name):
        if not (path := self.folder / name).exists() or not (data := path.read_bytes()):
            sys.exit(f"{name} is missing or empty")
        size = FRAME_SIZE + FRAME_OVERHEAD
        frames = [data[start : start + size] for start in range(0, len(data), size)]
        length, plaintext = len(data) - FRAME_OVERHEAD * len(frames), bytearray()
        for number, frame in enumerate(frames):
            key = blake3(frame[:24], key=self.key).digest()
            try:
                plaintext += decrypt(frame[24:], f"{name} {length} {number}".encode(), bytes(12), key)
            except (CryptoError, ValueError):
                sys.exit(f"{name} is damaged, or the key does not belong to this backup")
        return plaintext

    def value(self, name):
        data = self.read(name)
        if data[0] not in (1, 2, 3, 4, 5):
            sys.exit(f"{name} has format version {data[0]}: use a newer version of this script")
        return Postcard(zstandard.ZstdDecompressor().decompressobj().decompress(data[1:]))


class Manifest:
    """The fields of a backup manifest that are needed to reassemble the log."""

    def __init__(self, fields):
        _entries, _time, _store_id = fields.uints(4), fields.uint(), fields.read(16)
        self.end, self.end_hash = fields.uint(), fields.read(32)
        self.segments = {}
        for _ in range(fields.uint()):
            number = fields.uint()
            self.segments[number] = [fields.uints(2) for _ in range(fields.uint())]
            _head, _is_finished = fields.option(lambda: fields.uints(2)), fields.uint()
        self.tail = fields.bytes()
        self.superblock = fields.option(fields.bytes)

    def apply_delta(self, fields):
        _time, self.end, self.end_hash = fields.uint(), fields.uint(), fields.read(32)
        self.tail += fields.bytes()


def newest_manifest(backup):
    epochs = [epoch for epoch in backup.numbers("state") if backup.numbers(f"state/{epoch:08x}")]
    if not (epoch := max(epochs + backup.numbers("newest") + backup.numbers("last"), default=0)):
        sys.exit(f"{backup.folder} does not contain a backup")
    first = last = 0
    if epoch in backup.numbers("last"):
        _epoch, first, last = backup.value(f"last/{epoch:08x}").uints(3)
    if epoch in backup.numbers("newest"):
        first = max(first, backup.value(f"newest/{epoch:08x}").uint())
    for number in range(first, max(first, last, *backup.numbers(f"state/{epoch:08x}")) + 1):
        entry = backup.value(f"state/{epoch:08x}/{number:08x}")
        if (variant := entry.uint()) == MANIFEST:
            manifest = Manifest(entry)
        elif variant == DELTA:
            manifest.apply_delta(entry)
        else:
            sys.exit(f"entry {number} is of an unknown kind: use a newer version of this script")
    return manifest


def unpack(backup, manifest, target):
    (target / "segments").mkdir()
    for number, parts in manifest.segments.items():
        with (target / f"segments/{number:08}").open("xb") as file:
            for epoch, end in parts:
                file.write(backup.read(f"log/{epoch:08x}/{number:08x}/{file.tell():08x}-{end:08x}"))
    number, end = divmod(manifest.end, 1 << 32)
    with (target / f"segments/{number:08}").open("a+b") as file:
        file.write(manifest.tail)
        file.seek(max(end - 4096, 0))
        if blake3(file.read()).digest() != manifest.end_hash:
            sys.exit("the end of the log does not match the manifest")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("backup_dir", type=Path, help="the directory of the backup")
    parser.add_argument("data_dir", type=Path, help="a new or empty folder")
    parser.add_argument("--key", type=Path, required=True, help="the key file of the backup")
    args = parser.parse_args()
    if args.data_dir.exists() and any(args.data_dir.iterdir()):
        sys.exit(f"{args.data_dir} is not empty")
    backup = Backup(args.backup_dir, bytes.fromhex(args.key.read_text()))
    manifest = newest_manifest(backup)
    if not manifest.superblock:
        sys.exit("the initial backup is not complete")
    if (version := int.from_bytes(manifest.superblock[8:12], "little")) > 4:
        sys.exit(f"the drive has format version {version}: use a newer version of this script")
    # The log contains the files of all users.
    args.data_dir.mkdir(0o700, parents=True, exist_ok=True)
    try:
        args.data_dir.chmod(0o700)
    except OSError as error:
        print(f"other users may be able to read {args.data_dir}: {error}", file=sys.stderr)
    unpack(backup, manifest, args.data_dir)


if __name__ == "__main__":
    main()
