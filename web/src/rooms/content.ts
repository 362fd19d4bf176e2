// Presents the selected files as one sequence of bytes: a single file, or several files concatenated. The bytes
// stay on disk until they are read.

import { walk, type Source, type WalkedFile } from "../uploads/walk";
import { featureTexts } from "../i18n/features";
import type { Field } from "./keys";
import type { OfferedFile } from "./messages";

/** Source: `ROOM_FILES_MAX` of the server. */
const MAX_FILES = 100_000;

const texts = () => featureTexts().rooms.content;

export interface Content {
  name: string;
  size: number;
  /** Empty for a single file. */
  files: OfferedFile[];
  /** Set for a single file. */
  file?: File;
  /** The values that must match for a later selection to count as the same content. */
  identity: Field[];
  /** Returns the bytes from `start` up to, but excluding, `end`. */
  slice: (start: number, end: number) => Blob;
}

/** Returns `undefined` if nothing was selected. */
export async function readContent(source: Source): Promise<Content | undefined> {
  const walked: WalkedFile[] = [];
  for await (const item of walk(source)) if (walked.push(item) > MAX_FILES) throw new Error(texts().tooMany);
  if (walked.length === 0) return undefined;
  // Sorted, so that the same selection always produces the same bytes.
  walked.sort((a, b) => (a.path < b.path ? -1 : 1));
  const topLevel = [...new Set(walked.map(({ path }) => path.split("/")[0]!))];
  const name =
    topLevel.length === 1 ? topLevel[0]! : texts().several(topLevel[0]!.slice(0, 50), topLevel.length - 1);
  const isSingle = walked.length === 1 && walked[0]!.path === name;
  const file = (isSingle && walked[0]!.file) || undefined;
  const relativePath = (path: string) =>
    topLevel.length === 1 && !isSingle ? path.slice(name.length + 1) : path;
  const files = walked.map(({ path, file }) => ({
    path: relativePath(path) + (file ? "" : "/"),
    size: file?.size ?? 0,
    modified_ms: file?.lastModified,
  }));
  let size = 0;
  const ends = files.map((item) => (size += item.size));
  return {
    name,
    size,
    file,
    files: file ? [] : files,
    identity: files.flatMap((item) => [item.path, item.size, item.modified_ms ?? ""]),
    slice(start, end) {
      const parts: Blob[] = [];
      for (let index = firstAbove(ends, start); index < ends.length; index++) {
        const from = ends[index]! - files[index]!.size;
        if (from >= end) break;
        if (files[index]!.size > 0)
          parts.push(walked[index]!.file!.slice(Math.max(0, start - from), end - from));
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
  isEncrypted: boolean,
  files: OfferedFile[],
): Field[] {
  const listed = files.flatMap((item) => [
    item.path,
    item.size,
    item.modified_ms ?? "",
    item.executable ?? false,
  ]);
  return ["offer", id, offer.filename, offer.file_size, offer.chunk_size, isEncrypted, ...listed];
}

/** Buffers for reuse. Allocating one per part would pile up memory until garbage collection. */
const spareBuffers: ArrayBuffer[] = [];
/** Keeps readers alive. Chromium can garbage-collect a file stream during a read, which then hangs. */
const readers = new Set<ReadableStreamBYOBReader>();

/** Reads a part of up to 1 MiB. The bytes are valid only until `use` has finished. */
export async function withBytes<Result>(
  part: Blob,
  use: (bytes: Uint8Array<ArrayBuffer>) => Result | Promise<Result>,
): Promise<Result> {
  let reader: ReadableStreamBYOBReader;
  try {
    reader = part.stream().getReader({ mode: "byob" });
  } catch {
    // Safari does not support BYOB readers.
    return use(new Uint8Array(await part.arrayBuffer()));
  }
  let buffer = spareBuffers.pop() ?? new ArrayBuffer(1 << 20);
  for (let filled = 0; filled < part.size;) {
    readers.add(reader);
    const { value, done } = await reader
      .read(new Uint8Array(buffer, filled))
      .finally(() => readers.delete(reader));
    if (done) throw new DOMException("the file has become shorter", "NotReadableError");
    buffer = value.buffer;
    filled += value.length;
  }
  const result = await use(new Uint8Array(buffer, 0, part.size));
  spareBuffers.push(buffer);
  return result;
}
