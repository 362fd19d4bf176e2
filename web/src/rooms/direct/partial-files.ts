// The parts of files that arrive, in the browser's private storage (OPFS). Each is named after its offer,
// and its size is the position of the transfer. None may stay for good: people cannot see them.

import type { Commands } from "./room-worker";

/** A part that no page has written for so long is removed, in milliseconds. A pause ends after an hour. */
const staleAfter = 2 * 3600_000;
/** A page never learns that the browser has copied a part. It gets this time, and the bytes at 20 MB/s. */
const savedAfter = (size: number) => 120_000 + size / 20_000;
/** Ends the name of an empty file that says when the part of that name was handed to the browser. */
const savedMark = ".saved";
const sweepEvery = 60_000;
/** With this key in `localStorage`, each page of the app loads this module: see `main.tsx`. */
const hasParts = "has-parts";

/** Starts a worker. `run` takes one command at a time. */
export function startWorker() {
  const worker = new Worker(new URL("./room-worker.ts", import.meta.url));
  let failure: Error | undefined;
  let fail = (_: Error) => {};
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

async function folder() {
  return (await navigator.storage.getDirectory()).getDirectoryHandle("parts", { create: true });
}

async function fileNamed(name: string): Promise<File | undefined> {
  return folder()
    .then((parts) => parts.getFileHandle(name))
    .then((handle) => handle.getFile())
    .catch(() => undefined);
}

/** Makes an empty part. Returns false if this page cannot keep parts, or the browser has no room for it. */
export async function begin(id: string, size: number): Promise<boolean> {
  try {
    const { quota = 0, usage = 0 } = await navigator.storage.estimate();
    // What was saved before may still be being copied.
    if (size >= quota - usage || (await fileNamed(id + savedMark))) return false;
    await partOf(id);
    localStorage.setItem(hasParts, "1");
    return true;
  } catch {
    // Pages over plain HTTP have no such storage, nor have some private windows.
    return false;
  }
}

/** Returns the part of an offer, which is empty if it is new. */
export async function partOf(id: string): Promise<FileSystemFileHandle> {
  return (await folder()).getFileHandle(id, { create: true });
}

/** Returns true if an offer has a part that was not saved yet. */
export async function isBegun(id: string): Promise<boolean> {
  return Boolean(await fileNamed(id)) && !(await fileNamed(id + savedMark));
}

/** Hands a part to the browser as a download. It is removed later. `close` ends the writing. */
export async function save(id: string, name: string, close: () => Promise<void>) {
  // First, so that no other page takes the part over. If there is no room for this, it is saved all the same.
  await partOf(id + savedMark).catch(() => {});
  await close();
  const file = await (await partOf(id)).getFile();
  // With another type, a browser could show the address as a page of this server.
  const href = URL.createObjectURL(file.slice(0, file.size, "application/octet-stream"));
  Object.assign(document.createElement("a"), { href, download: name }).click();
}

/** Removes a part, unless a page writes it. */
export async function remove(id: string) {
  try {
    for (const name of [id, id + savedMark]) await (await folder()).removeEntry(name);
  } catch {
    // It is gone, or that page removes it.
  }
}

/** Removes the parts that were saved, and those of pages that were closed. */
async function removeStale() {
  let count = 0;
  for await (const id of (await folder()).keys()) {
    const [part, mark] = [await fileNamed(id), await fileNamed(id + savedMark)];
    if (!part) continue;
    const end = mark ? mark.lastModified + savedAfter(part.size) : part.lastModified + staleAfter;
    if (end < Date.now()) await remove(id);
    else count += 1;
  }
  if (count === 0) localStorage.removeItem(hasParts);
}

const sweep = () => localStorage.getItem(hasParts) && removeStale().catch(() => {});
void sweep();
setInterval(sweep, sweepEvery);
