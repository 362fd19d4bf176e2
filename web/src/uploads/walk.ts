// Recursively lists the files that the user has added.

import { joinPath } from "../files/paths";
import { withCaptureTime } from "./exif";

/** Files and folders that have not been read yet. */
export interface Source {
  /** Files from a file picker. If a folder was picked, they have a `webkitRelativePath`. */
  files: File[];
  /** Dropped files and folders. */
  entries: FileSystemEntry[];
  /** Handles for the dropped items, if the browser can reopen them after a reload. */
  handles: FileSystemHandle[];
}

export interface WalkedFile {
  /** Relative to the target folder. */
  path: string;
  /** `null` for an empty folder. */
  file: File | null;
}

/** Yields all files and all empty folders. */
export async function* walk(source: Source): AsyncGenerator<WalkedFile> {
  for (const file of source.files)
    yield { path: file.webkitRelativePath || file.name, file: await withCaptureTime(file) };
  for (const entry of source.entries) yield* walkEntry(entry, entry.name);
  if (source.entries.length > 0) return;
  for (const handle of source.handles) yield* walkHandle(handle, handle.name);
}

async function* walkEntry(entry: FileSystemEntry, path: string): AsyncGenerator<WalkedFile> {
  if (entry.isFile) {
    const file = await new Promise<File>((resolve, reject) =>
      (entry as FileSystemFileEntry).file(resolve, reject),
    );
    yield { path, file };
    return;
  }
  const reader = (entry as FileSystemDirectoryEntry).createReader();
  let isEmpty = true;
  // Each call returns the next page of entries, and an empty page at the end.
  for (;;) {
    const children = await new Promise<FileSystemEntry[]>((resolve, reject) =>
      reader.readEntries(resolve, reject),
    );
    if (children.length === 0) break;
    isEmpty = false;
    for (const child of children) yield* walkEntry(child, joinPath(path, child.name));
  }
  if (isEmpty) yield { path, file: null };
}

async function* walkHandle(handle: FileSystemHandle, path: string): AsyncGenerator<WalkedFile> {
  if (handle.kind === "file") {
    yield { path, file: await (handle as FileSystemFileHandle).getFile() };
    return;
  }
  let isEmpty = true;
  for await (const child of (handle as FileSystemDirectoryHandle).values()) {
    isEmpty = false;
    yield* walkHandle(child, joinPath(path, child.name));
  }
  if (isEmpty) yield { path, file: null };
}
