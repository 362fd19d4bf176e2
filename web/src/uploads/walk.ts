// Walks through what the user has added, folder by folder.

import { inFolder } from "../files/paths";
import type { Source } from "./add";
import { withTakenTime } from "./taken";

export interface FoundFile {
  /** The path below the folder to which it is added. */
  path: string;
  /** `null` for an empty folder. */
  file: File | null;
}

/** Returns all files, and the folders without entries. */
export async function* filesIn(source: Source): AsyncGenerator<FoundFile> {
  for (const file of source.files)
    yield { path: file.webkitRelativePath || file.name, file: await withTakenTime(file) };
  for (const entry of source.entries) yield* belowEntry(entry, entry.name);
  if (source.entries.length > 0) return;
  for (const handle of source.handles) yield* belowHandle(handle, handle.name);
}

async function* belowEntry(entry: FileSystemEntry, path: string): AsyncGenerator<FoundFile> {
  if (entry.isFile) {
    const file = await new Promise<File>((found, failed) =>
      (entry as FileSystemFileEntry).file(found, failed),
    );
    yield { path, file };
    return;
  }
  const reader = (entry as FileSystemDirectoryEntry).createReader();
  let isEmpty = true;
  // A call returns some of the entries, and none at the end.
  for (;;) {
    const some = await new Promise<FileSystemEntry[]>((found, failed) => reader.readEntries(found, failed));
    if (some.length === 0) break;
    isEmpty = false;
    for (const inner of some) yield* belowEntry(inner, inFolder(path, inner.name));
  }
  if (isEmpty) yield { path, file: null };
}

async function* belowHandle(handle: FileSystemHandle, path: string): AsyncGenerator<FoundFile> {
  if (handle.kind === "file") {
    yield { path, file: await (handle as FileSystemFileHandle).getFile() };
    return;
  }
  let isEmpty = true;
  for await (const inner of (handle as FileSystemDirectoryHandle).values()) {
    isEmpty = false;
    yield* belowHandle(inner, inFolder(path, inner.name));
  }
  if (isEmpty) yield { path, file: null };
}
