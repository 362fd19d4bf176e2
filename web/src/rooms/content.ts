// What a sender has chosen, as one row of bytes: a file, or the files of a folder one after the other. The
// bytes stay on the disk.

import type { Source } from "../uploads/add";
import { filesIn, type FoundFile } from "../uploads/found";
import { words } from "../words";
import type { Field } from "./keys";
import type { OfferedFile } from "./messages";

/** Source: `ROOM_FILES_MAX` of the server. */
const filesMax = 100_000;

const texts = words({
  en: {
    several: (first: string, others: number) => `${first} and ${others} more`,
    tooMany: "One offer can have up to 100,000 files. Send its folders one by one.",
  },
  de: {
    several: (first, others) => `${first} und ${others} weitere`,
    tooMany: "Ein Angebot kann bis zu 100.000 Dateien haben. Sende die Ordner einzeln.",
  },
});

export interface Content {
  name: string;
  size: number;
  /** Empty for a single file. */
  files: OfferedFile[];
  /** The file, if it is a single one. */
  file?: File;
  /** What has to be equal if the sender chooses it again. */
  facts: Field[];
  /** Returns the bytes from `start` to before `end`. */
  slice: (start: number, end: number) => Blob;
}

/** Returns `undefined` if nothing was chosen. */
export async function contentOf(source: Source): Promise<Content | undefined> {
  const found: FoundFile[] = [];
  for await (const one of filesIn(source)) if (found.push(one) > filesMax) throw new Error(texts().tooMany);
  if (found.length === 0) return undefined;
  // The same choice gives the same order.
  found.sort((one, other) => (one.path < other.path ? -1 : 1));
  const tops = [...new Set(found.map(({ path }) => path.split("/")[0]!))];
  const name = tops.length === 1 ? tops[0]! : texts().several(tops[0]!.slice(0, 50), tops.length - 1);
  const isSingle = found.length === 1 && found[0]!.path === name;
  const file = (isSingle && found[0]!.file) || undefined;
  const inner = (path: string) => (tops.length === 1 && !isSingle ? path.slice(name.length + 1) : path);
  const files = found.map(({ path, file }) => ({
    path: inner(path) + (file ? "" : "/"),
    size: file?.size ?? 0,
    modified_ms: file?.lastModified,
  }));
  let size = 0;
  const ends = files.map((one) => (size += one.size));
  return {
    name,
    size,
    file,
    files: file ? [] : files,
    facts: files.flatMap((one) => [one.path, one.size, one.modified_ms ?? ""]),
    slice(start, end) {
      const parts: Blob[] = [];
      for (let at = firstAbove(ends, start); at < ends.length; at++) {
        const from = ends[at]! - files[at]!.size;
        if (from >= end) break;
        if (files[at]!.size > 0) parts.push(found[at]!.file!.slice(Math.max(0, start - from), end - from));
      }
      return parts.length === 1 ? parts[0]! : new Blob(parts);
    },
  };
}

function firstAbove(sorted: number[], limit: number): number {
  let [low, high] = [0, sorted.length];
  while (low < high) {
    const middle = (low + high) >> 1;
    if (sorted[middle]! > limit) high = middle;
    else low = middle + 1;
  }
  return low;
}

interface Description {
  filename: string;
  file_size: number;
  chunk_size: number;
}

/** Returns the fields that the signature of an offer covers. */
export function offerFields(
  id: string,
  offer: Description,
  isSealed: boolean,
  files: OfferedFile[],
): Field[] {
  const listed = files.flatMap((one) => [one.path, one.size, one.modified_ms ?? "", one.executable ?? false]);
  return ["offer", id, offer.filename, offer.file_size, offer.chunk_size, isSealed, ...listed];
}

/** Buffers that are not in use. New ones for each piece would pile up until they are collected. */
const spare: ArrayBuffer[] = [];
/** Chromium collects the stream of a file in the middle of a read, which then never ends. This holds it. */
const readers = new Set<ReadableStreamBYOBReader>();

/** Reads a piece of up to 1 MiB. The bytes are valid only until `use` has ended. */
export async function withBytes<Result>(
  piece: Blob,
  use: (bytes: Uint8Array<ArrayBuffer>) => Result | Promise<Result>,
): Promise<Result> {
  let reader: ReadableStreamBYOBReader;
  try {
    reader = piece.stream().getReader({ mode: "byob" });
  } catch {
    // Safari cannot read into a given buffer.
    return use(new Uint8Array(await piece.arrayBuffer()));
  }
  let buffer = spare.pop() ?? new ArrayBuffer(1 << 20);
  for (let filled = 0; filled < piece.size;) {
    readers.add(reader);
    const { value, done } = await reader
      .read(new Uint8Array(buffer, filled))
      .finally(() => readers.delete(reader));
    if (done) throw new DOMException("the file has become shorter", "NotReadableError");
    buffer = value.buffer;
    filled += value.length;
  }
  const result = await use(new Uint8Array(buffer, 0, piece.size));
  spare.push(buffer);
  return result;
}
