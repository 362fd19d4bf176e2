// Writes one file in the browser's private storage (OPFS), and computes its hash. Only a worker can write
// there so that the bytes outlast the page. It answers each command once, in order, and has no network.

import { blake3 } from "@noble/hashes/blake3.js";
import { bytesToHex } from "@noble/hashes/utils.js";

/** Source: WHATWG File System, § 2.6. TypeScript has it for workers alone. */
interface Access {
  getSize(): number;
  read(into: Uint8Array, where: { at: number }): number;
  write(bytes: Uint8Array, where: { at: number }): number;
  truncate(size: number): void;
  close(): void;
}

const slice = new Uint8Array(1 << 20);
/**
 * What is sent here is freed at once. Chromium collects buffers only when 70 MB have gathered, and those that
 * `transfer(0)` has emptied hardly ever.
 */
const { port1: bin, port2: nowhere } = new MessageChannel();
nowhere.close();
let file: Access;
let size = 0;
let hash = blake3.create();
let hashed = 0;

const commands = {
  /** Returns the size that the file has, or `undefined` while another page writes it. */
  async open(handle: FileSystemFileHandle) {
    try {
      file = await (
        handle as unknown as { createSyncAccessHandle(): Promise<Access> }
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
    bin.postMessage(
      null,
      batch.map((bytes) => bytes.buffer),
    );
    // Faster than bytes arrive, so that the hash catches up after a reload.
    hashUpTo(Math.min(size, hashed + 4 * (size - before)));
    return size;
  },
  /** Returns the hash of the file. */
  finish() {
    hashUpTo(size);
    return bytesToHex(hash.digest());
  },
  empty() {
    file.truncate(0);
    hash = blake3.create();
    return (size = hashed = 0);
  },
  close: () => file?.close(),
};
export type Commands = typeof commands;

/** Reads back what was written: the hash is that of the bytes that will be saved. */
function hashUpTo(end: number) {
  while (hashed < end) {
    const count = file.read(slice.subarray(0, Math.min(slice.length, end - hashed)), { at: hashed });
    if (count === 0) throw new DOMException("the file has become shorter", "NotReadableError");
    hash.update(slice.subarray(0, count));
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
