// Partially received files in the origin private file system (OPFS). Each is named after its offer ID, and its
// size is the offset at which the transfer resumes. Users cannot see these files, so all must be cleaned up.

import type { Commands } from "./room-worker";

/** A file that has not been written for this long is removed. A paused transfer times out after one hour. */
const STALE_AFTER_MS = 2 * 3600_000;
/** A page cannot tell when the browser has finished saving a file. Allow two minutes, plus a copy at 20 MB/s. */
const copyTimeMs = (size: number) => 120_000 + size / 20_000;
/** The suffix of an empty marker file, whose timestamp records when the download was started. */
const SAVED_SUFFIX = ".saved";
const CLEANUP_INTERVAL_MS = 60_000;
/** While this key is in `localStorage`, `main.tsx` starts the cleanup on every page load. */
const HAS_FILES_KEY = "has-parts";

export const partialFiles = { startWorker, create, getHandle, isInProgress, save, remove };
export type PartialFiles = typeof partialFiles;

/** Starts a worker. Wait for each `run` to finish before calling it again. */
function startWorker() {
  const worker = new Worker(new URL("./room-worker.ts", import.meta.url));
  let failure: Error | undefined;
  let fail: (error: Error) => void = () => {};
  worker.onerror = () => fail((failure = new Error("the worker does not start")));
  return {
    stop: () => worker.terminate(),
    run: <Name extends keyof Commands>(name: Name, argument?: Parameters<Commands[Name]>[0]) =>
      new Promise<Awaited<ReturnType<Commands[Name]>>>((resolve, reject) => {
        if (failure) throw failure;
        fail = reject;
        worker.onmessage = ({ data }) => (data.error ? reject(data.error) : resolve(data.result));
        worker.postMessage(
          [name, argument],
          Array.isArray(argument) ? argument.map((bytes) => bytes.buffer) : [],
        );
      }),
  };
}

async function directory() {
  return (await navigator.storage.getDirectory()).getDirectoryHandle("parts", { create: true });
}

async function findFile(name: string): Promise<File | undefined> {
  return directory()
    .then((handle) => handle.getFileHandle(name))
    .then((handle) => handle.getFile())
    .catch(() => undefined);
}

/** Creates an empty file. Returns false if OPFS is unavailable, or has too little space. */
async function create(id: string, size: number): Promise<boolean> {
  try {
    const { quota = 0, usage = 0 } = await navigator.storage.estimate();
    // The browser may still be saving an earlier download of the same offer.
    if (size >= quota - usage || (await findFile(id + SAVED_SUFFIX))) return false;
    await getHandle(id);
    localStorage.setItem(HAS_FILES_KEY, "1");
    return true;
  } catch {
    // OPFS is unavailable over plain HTTP, and in some private windows.
    return false;
  }
}

/** Returns the file for an offer, and creates it if necessary. */
async function getHandle(id: string): Promise<FileSystemFileHandle> {
  return (await directory()).getFileHandle(id, { create: true });
}

/** Returns true if an offer has a file that has not been saved yet. */
async function isInProgress(id: string): Promise<boolean> {
  return Boolean(await findFile(id)) && !(await findFile(id + SAVED_SUFFIX));
}

/** Saves a file as a download, after closing its writer with `close`. The cleanup removes the file later. */
async function save(id: string, name: string, close: () => Promise<void>) {
  // Create the marker first, so that no other tab takes over the file. If that fails, save the file anyway.
  await getHandle(id + SAVED_SUFFIX).catch(() => {});
  await close();
  const file = await (await getHandle(id)).getFile();
  // With any other type, a browser might render the blob URL as a page of this origin.
  const href = URL.createObjectURL(file.slice(0, file.size, "application/octet-stream"));
  Object.assign(document.createElement("a"), { href, download: name }).click();
}

/** Removes a file, unless another tab is writing it. */
async function remove(id: string) {
  try {
    for (const name of [id, id + SAVED_SUFFIX]) await (await directory()).removeEntry(name);
  } catch {
    // The file is already gone, or the other tab will remove it.
  }
}

/** Removes files that have been saved, and files that closed tabs have abandoned. */
async function removeStale() {
  let count = 0;
  for await (const id of (await directory()).keys()) {
    const [file, marker] = [await findFile(id), await findFile(id + SAVED_SUFFIX)];
    if (!file) continue;
    const expiry = marker ? marker.lastModified + copyTimeMs(file.size) : file.lastModified + STALE_AFTER_MS;
    if (expiry < Date.now()) await remove(id);
    else count += 1;
  }
  if (count === 0) localStorage.removeItem(HAS_FILES_KEY);
}

let cleanupTimer: ReturnType<typeof setInterval> | undefined;

/** Removes stale files now and periodically. Further calls have no effect. */
export function startCleanup() {
  if (cleanupTimer) return;
  const cleanUp = () => localStorage.getItem(HAS_FILES_KEY) && removeStale().catch(() => {});
  void cleanUp();
  cleanupTimer = setInterval(cleanUp, CLEANUP_INTERVAL_MS);
}
