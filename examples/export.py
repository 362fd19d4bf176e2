#!/usr/bin/env python3
"""Exports all projects of a Larder drive as plain files, without Larder.

    pip install blake3 crc32c pynacl zstandard
    python3 export.py DATA_DIR TARGET [--key FILE]

This script follows docs/format/drive.md and shares no code with Larder. It keeps the whole catalog in memory.
Exits with status 1 if anything could not be exported.
"""

import argparse
import fcntl
import io
import json
import mmap
import os
import struct
import sys
from collections import defaultdict, namedtuple
from pathlib import Path

import zstandard
from blake3 import blake3
from crc32c import crc32c
from nacl.bindings import crypto_aead_xchacha20poly1305_ietf_decrypt as decrypt
from nacl.exceptions import CryptoError

CHUNK, COMMIT = 1, 3
COMPRESSED, ENCRYPTED = 1, 2
FILE, FOLDER, SYMLINK = 0, 1, 2
HOLES = (bytes(32), bytes(31) + b"\1")
Header = namedtuple("Header", "magic kind flags stored_length length position chunk_id crc")
problems = []


def has_valid_crc(block, prefix=b""):
    return block[-4:] == struct.pack("<I", crc32c(prefix + block[:-4]))


def read_checked(path, magic):
    """Returns the content of a file that ends with its CRC, or None if the file is missing or damaged."""
    data = path.read_bytes() if path.exists() else b""
    return data if data.startswith(magic) and has_valid_crc(data) else None


class Postcard(io.BytesIO):
    """Reads the fields of a structure."""

    def uint(self):
        value = shift = 0
        while (byte := self.read(1)[0]) >= 128:
            value |= (byte - 128) << shift
            shift += 7
        return value | byte << shift

    def time(self):
        value = self.uint()
        return (value >> 1) ^ -(value & 1)

    def bytes(self):
        return self.read(self.uint())

    def option(self, read):
        return read() if self.uint() else None


class Log:
    """Replays the log into `catalog`, and reads chunks."""

    def __init__(self, folder, key):
        self.key = key and blake3(key, derive_key_context="larder 2026 store encryption").digest()
        self.segments = {int(path.name): path for path in sorted(folder.glob("segments/" + "[0-9]" * 8))}
        self.catalog = {}
        self.chunks = defaultdict(list)
        self.damage = []
        headers = {number: self.read(number << 32, 64) for number in self.segments}
        headers = {number: header for number, header in headers.items() if has_valid_crc(header)}
        if superblock := read_checked(folder / "superblock", b"LRDSUPER"):
            fields = struct.unpack_from("<8xI4x16s8xQ16xI", superblock)
            version, self.store_id, self.checkpoint, has_list = fields
            if version > 4:
                sys.exit(f"the drive has format version {version}: use a newer version of this script")
        elif headers:
            self.store_id, self.checkpoint, has_list = next(iter(headers.values()))[12:28], None, True
        else:
            sys.exit(f"{folder} is not the data directory of a drive")
        if has_list and (listed := read_checked(folder / "segment-list", b"LRDSLIST")):
            for (number,) in struct.iter_unpack("<I", listed[24:-4]):
                if number not in self.segments:
                    problems.append(f"segment {number} is missing, so any file may be outdated or absent")
        has_backup = any((folder / name).exists() for name in ("backup-state", "copy-state"))
        # With a backup, all segments but the last may be offloaded, which must not look like a torn write.
        self.backed_up_end = max(self.segments, default=0) << 32 if has_backup else 0
        self.replay(headers)

    def read(self, position, length):
        with self.segments[position >> 32].open("rb") as file:
            return os.pread(file.fileno(), length, position & 0xFFFFFFFF)

    def may_be_torn(self, position):
        return self.checkpoint is not None and position >= max(self.checkpoint, self.backed_up_end)

    def has_record_after(self, position):
        for number, path in self.segments.items():
            if number >= position >> 32:
                data = path.read_bytes()
                if self.next_header(number, data, max(position - (number << 32), 0)) >= 0:
                    return True
        return False

    def replay(self, headers):
        end = 0
        for number, path in self.segments.items():
            if number not in headers and self.may_be_torn((number << 32) + 64):
                break
            if number in headers and number - 1 in self.segments:
                previous_end = ((number - 1) << 32) + struct.unpack_from("<I", headers[number], 28)[0]
                if end < previous_end:
                    if self.may_be_torn(previous_end - 1):
                        break
                    self.damage.append(end)
            end = (number << 32) + 64
            if path.stat().st_size > 64:
                with path.open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as data:
                    end = self.replay_segment(number, data)
                    if end < (number << 32) + len(data):
                        break
        if self.checkpoint and end < self.checkpoint and self.checkpoint & 0xFFFFFFFF != 64:
            self.damage.append(end)
        elif self.has_record_after(end):
            self.damage.append(end)
        repaired = [struct.unpack(">xQQ", key) for key in self.catalog if key[:1] == b"h"]
        for position in self.damage:
            if not any(start <= position < end for start, end in repaired):
                problems.append(f"the log is damaged at {position:#x}, so any file may be outdated or absent")

    def header_at(self, number, data, offset):
        raw = data[offset : offset + 64]
        if len(raw) == 64 and has_valid_crc(raw, self.store_id):
            header = Header(*struct.unpack("<4sBB2xIIQ32sI4x", raw))
            fits = offset + 64 + header.stored_length <= len(data)
            if header.magic == b"LRD1" and header.position == (number << 32) + offset and fits:
                return header
        return None

    def next_header(self, number, data, offset):
        """Returns the offset of the first valid header after `offset`, or -1."""
        while True:
            offset = data.find(b"LRD1", offset + 1)
            if offset < 0 or self.header_at(number, data, offset):
                return offset

    def replay_segment(self, number, data):
        """Returns the position where the segment or the log ends."""
        offset, batch = 64, []
        while offset < len(data):
            position = (number << 32) + offset
            header = self.header_at(number, data, offset)
            if not header:
                offset = self.next_header(number, data, offset)
                is_tail = self.checkpoint is None and offset < 0 and number == max(self.segments)
                if self.may_be_torn(position) or is_tail:
                    return position
                self.damage.append(position)
                offset, batch = (offset if offset >= 0 else len(data)), []
                continue
            start, offset = offset + 64, offset + 64 + header.stored_length
            needs_check = header.kind != COMMIT and self.may_be_torn(position)
            if needs_check and crc32c(data[start:offset]) != header.crc:
                return position
            if header.kind == CHUNK:
                self.chunks[header.chunk_id].append(header)
                batch = []
            elif header.kind == COMMIT:
                self.commit(header, batch)
                batch = []
            else:
                batch.append((header, self.decode(header, data[start:offset])))
        return (number << 32) + offset

    def commit(self, commit, batch):
        crcs = b"".join(struct.pack("<I", header.crc) for header, _ in batch)
        is_intact = all(payload is not None for _, payload in batch)
        if not is_intact or (len(batch), crc32c(crcs)) != (commit.length, commit.crc):
            self.damage.append(commit.position)
            return
        for _, payload in batch:
            edits = io.BytesIO(payload)
            for _ in range(int.from_bytes(edits.read(4), "little")):
                key_length, value_length = struct.unpack("<HI", edits.read(6))
                key = edits.read(key_length)
                if value_length == 0xFFFFFFFF:
                    self.catalog.pop(key, None)
                else:
                    self.catalog[key] = edits.read(value_length)

    def decode(self, header, payload):
        """Returns the decoded payload, or None if it is damaged."""
        if crc32c(payload) != header.crc:
            return None
        if header.flags & ENCRYPTED:
            if not self.key:
                sys.exit("the drive is encrypted: pass its key file with --key")
            try:
                payload = decrypt(payload[24:], None, payload[:24], self.key)
            except CryptoError:
                sys.exit("the key does not belong to this drive")
        if header.flags & COMPRESSED:
            payload = zstandard.decompress(payload, max_output_size=header.length)
        return payload

    def chunk(self, chunk_id):
        for header in reversed(self.chunks[chunk_id]):
            data = self.decode(header, self.read(header.position + 64, header.stored_length))
            if data is not None and blake3(data).digest() == chunk_id:
                return data
        raise ValueError("the content is damaged, or is not stored on this disk")


class Project:
    """The tree of one project."""

    def __init__(self, log):
        self.log = log
        self.nodes = {}
        self.entries = defaultdict(dict)
        self.exported = {}

    def export(self, node_id, path):
        try:
            self.write_node(node_id, path)
        except (OSError, ValueError) as error:
            problems.append(f"{path}: {error}")

    def write_node(self, node_id, path):
        if node_id in self.exported:
            return os.link(self.exported[node_id], path, follow_symlinks=False)
        if node_id not in self.nodes:
            raise ValueError("the node is lost")
        node = Postcard(self.nodes[node_id][1:])
        _id, kind, mode, _uid, _gid, _links, _version = (node.uint() for _ in range(7))
        atime, mtime, _ctime, _btime = (node.time() for _ in range(4))
        _parent, _name, is_draft, _variant = node.uint(), node.option(node.bytes), node.uint(), node.uint()
        if is_draft:
            return
        if kind == FILE:
            self.write_file(node, path)
        elif kind == FOLDER:
            path.mkdir(0o700)
        elif kind == SYMLINK:
            os.symlink(node.bytes(), path)
        else:
            raise ValueError("special files are not exported")
        self.exported[node_id] = path
        if kind == FOLDER:
            for name, child in self.entries[node_id].items():
                self.export(child, child_path(path, os.fsdecode(name)))
        if kind != SYMLINK:
            path.chmod(mode & 0o777)
        os.utime(path, ns=(atime, mtime), follow_symlinks=False)

    def write_file(self, manifest, path):
        size, _allocated, depth = manifest.uint(), manifest.uint(), manifest.uint()
        extents = [(manifest.read(32), manifest.uint()) for _ in range(manifest.uint())]
        with path.open("xb") as file:
            try:
                self.write_extents(file, extents, depth)
                file.truncate(size)
            except BaseException:
                path.unlink()
                raise

    def write_extents(self, file, extents, depth):
        for chunk_id, length in extents:
            if depth > 0:
                self.write_extents(file, struct.iter_unpack("<32sQ", self.log.chunk(chunk_id)), depth - 1)
            elif chunk_id in HOLES:
                file.seek(length, os.SEEK_CUR)
            else:
                file.write(self.log.chunk(chunk_id))


def child_path(folder, name):
    if "/" in name or name in ("", ".", ".."):
        raise ValueError(f"{name!r} is not a valid name")
    return folder / name


def record_json(value):
    """Skips the `Record` structure of a versioned record, and returns the JSON object after it."""
    record = Postcard(value[1:])
    _version, _expiry = record.uint(), record.option(record.time)
    _keys = [(record.read(1), record.bytes()) for _ in range(record.uint())]
    _project, _has_content = record.option(record.uint), record.uint()
    return json.load(record)


def export(log, target):
    projects = defaultdict(lambda: Project(log))
    records = {0: {"name": "home"}}
    guards = set()
    for key, value in log.catalog.items():
        kind, number, rest = chr(key[0] & 127), 0, key[1:]
        if key[0] >= 128:
            number, rest = int.from_bytes(key[1:5], "big"), key[5:]
        if kind == "n":
            projects[number].nodes[int.from_bytes(rest, "big")] = value
        elif kind == "d":
            projects[number].entries[int.from_bytes(rest[:8], "big")][rest[8:]] = int.from_bytes(value, "big")
        elif key.startswith(b"g\5"):
            records[int.from_bytes(key[2:], "big")] = record_json(value)
        elif kind == "g" and rest[0] == 11:
            guards.add(rest[1:])
    for number in sorted({*records, *projects}):
        record = records.get(number, {"name": f"project ({number})"})
        if record.keys() & {"purge_at", "is_purged"}:
            continue
        if "split_from" in record and b"split/%d" % number not in guards:
            continue
        if "shown_folder" in record:
            problems.append(f"{record['name']}: the files are in {record['shown_folder']}")
            continue
        # Any user can name a project `.git`, which would put their hooks above everyone's files.
        prefix = "_" if record["name"].startswith((".", "-")) else ""
        path = child_path(target, prefix + record["name"])
        while os.path.lexists(path):
            path = target / f"{path.name} ({number})"
        if number in projects:
            projects[number].export(1, path)
        else:
            path.mkdir()


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("data_dir", type=Path, help="the data directory of the drive")
    parser.add_argument("target", type=Path, help="a new or empty folder")
    parser.add_argument("--key", type=Path, help="the key file of an encrypted drive")
    args = parser.parse_args()
    if args.target.exists() and any(args.target.iterdir()):
        sys.exit(f"{args.target} is not empty")
    try:
        fcntl.flock(os.open(args.data_dir / "lock", os.O_RDONLY), fcntl.LOCK_SH | fcntl.LOCK_NB)
    except FileNotFoundError:
        pass
    except BlockingIOError:
        sys.exit("a server is using the drive: stop it first")
    log = Log(args.data_dir, args.key and bytes.fromhex(args.key.read_text()))
    # The export contains the files of all users.
    args.target.mkdir(0o700, parents=True, exist_ok=True)
    try:
        args.target.chmod(0o700)
    except OSError as error:
        print(f"other users may be able to read {args.target}: {error}", file=sys.stderr)
    # Folders can be nested 2,047 deep, and each level takes two calls.
    sys.setrecursionlimit(5000)
    export(log, args.target)
    if problems:
        sys.exit("\n".join(problems))


if __name__ == "__main__":
    main()
