// Compares local files with the server's entries, so that nothing is uploaded twice.

import { blake3 } from "@noble/hashes/blake3.js";
import { bytesToHex } from "@noble/hashes/utils.js";
import type { Entry } from "../api/types";
import { joinPath, nameOf, parentOf, stemLength } from "../files/paths";
import type { Folders } from "./folders";

/** Hashing one slice takes about 5 ms, which keeps the page responsive. */
const HASH_SLICE_BYTES = 512 * 1024;
/** How many names to try when keeping both files: “plan (2).txt”, “plan (3).txt” and so on. */
const MAX_NUMBERED_NAMES = 20;

/**
 * Returns true if a file matches the server's entry. Modification times decide only if the server does not know its
 * hash, because programs such as VeraCrypt change a file without changing its size or time.
 */
export async function isIdentical(file: File, entry: Entry): Promise<boolean> {
  if (entry.type === "folder" || entry.size !== file.size) return false;
  if (entry.hash) return (await hashFile(file)) === entry.hash;
  return Date.parse(entry.modified_at) === file.lastModified;
}

async function hashFile(file: File): Promise<string> {
  const hash = blake3.create();
  for (let offset = 0; offset < file.size; offset += HASH_SLICE_BYTES) {
    hash.update(new Uint8Array(await file.slice(offset, offset + HASH_SLICE_BYTES).arrayBuffer()));
  }
  return bytesToHex(hash.digest());
}

/**
 * Returns a free numbered path for a file whose path is occupied, or `undefined` if an earlier attempt already
 * stored the file under a numbered path.
 */
export async function findFreePath(
  lookup: Folders["lookup"],
  path: string,
  file: File,
): Promise<string | undefined> {
  const name = nameOf(path);
  const [stem, extension] = [name.slice(0, stemLength(name)), name.slice(stemLength(name))];
  const paths = Array.from({ length: MAX_NUMBERED_NAMES }, (_, index) =>
    joinPath(parentOf(path), `${stem} (${index + 2})${extension}`),
  );
  const entries = await lookup(paths);
  for (const [index, entry] of entries.entries()) {
    if (entry instanceof Error) throw entry;
    if (!entry) return paths[index];
    if (await isIdentical(file, entry)) return undefined;
  }
  return joinPath(parentOf(path), `${stem} (${Date.now()})${extension}`);
}
