// Writes one file to the origin private file system (OPFS), and hashes it. Only a worker can write in place, so
// that the bytes survive a closed tab. The worker responds once to each command, and makes no network requests.

import { blake3 } from "@noble/hashes/blake3.js";
import { bytesToHex } from "@noble/hashes/utils.js";

/** Source: WHATWG File System, § 2.6. TypeScript declares this type only in its library for workers. */
interface SyncAccessHandle {
  getSize(): number;
  read(into: Uint8Array, options: { at: number }): number;
  write(bytes: Uint8Array, options: { at: number }): number;
  truncate(size: number): void;
  close(): void;
}

const readBuffer = new Uint8Array(1 << 20);
/**
 * Buffers transferred to this port are freed immediately. Otherwise Chromium collects buffers only after 70 MB
 * have accumulated, and almost never collects buffers that `transfer(0)` has detached.
 */
const { port1: discardPort, port2: closedPort } = new MessageChannel();
closedPort.close();
let file: SyncAccessHandle;
let size = 0;
let hash = blake3.create();
let hashed = 0;

const commands = {
  /** Returns the file's current size, or `undefined` while another tab is writing it. */
  async open(handle: FileSystemFileHandle) {
    try {
      file = await (
        handle as unknown as { createSyncAccessHandle(): Promise<SyncAccessHandle> }
      ).createSyncAccessHandle();
    } catch (error) {
      if ((error as Error).name === "NoModificationAllowedError") return undefined;
      throw error;
    }
    return (size = file.getSize());
  },
  /** Returns the new size. */
  append(batch: Uint8Array[]) {
    const before = size;
    for (const bytes of batch) {
      if (file.write(bytes, { at: size }) !== bytes.length) throw new DOMException("", "QuotaExceededError");
      size += bytes.length;
    }
    discardPort.postMessage(
      null,
      batch.map((bytes) => bytes.buffer),
    );
    // Hash faster than bytes arrive, so that the hash catches up after a reload.
    hashUpTo(Math.min(size, hashed + 4 * (size - before)));
    return size;
  },
  /** Returns the hash of the file. */
  finish() {
    hashUpTo(size);
    return bytesToHex(hash.digest());
  },
  reset() {
    file.truncate(0);
    hash = blake3.create();
    return (size = hashed = 0);
  },
  close: () => file?.close(),
};
export type Commands = typeof commands;

/** Reads the bytes back from the file, so that the hash covers exactly what will be saved. */
function hashUpTo(end: number) {
  while (hashed < end) {
    const count = file.read(readBuffer.subarray(0, Math.min(readBuffer.length, end - hashed)), {
      at: hashed,
    });
    if (count === 0) throw new DOMException("the file has become shorter", "NotReadableError");
    hash.update(readBuffer.subarray(0, count));
    hashed += count;
  }
}

onmessage = async ({ data: [name, argument] }: MessageEvent<[keyof Commands, never]>) => {
  try {
    postMessage({ result: await commands[name](argument) });
  } catch (error) {
    postMessage({ error });
  }
};
