// Saves unfinished batches in IndexedDB, so that they can be resumed after a reload. They contain names and
// file handles, so `session/lost-access.ts` removes them when the session ends or their project is gone.

import type { Target } from "../files/apply-changes";
import type { KnownFolders } from "./folders";

export interface InterruptedBatch {
  id: string;
  target: Target;
  /** The names of the top-level files and folders that are left. */
  names: string[];
  /** How many files are not uploaded yet. */
  count: number;
  /** Empty if the browser cannot reopen files. */
  handles: FileSystemHandle[];
  /** Absent in the batches of version 0.1.0. */
  folders?: KnownFolders;
}

interface StoredBatch extends InterruptedBatch {
  /** The user who started the batch. It is hidden from other users of the same browser. */
  user: string | undefined;
  /** The tab that is uploading the batch, and the time of its last update. */
  tab: string;
  seen: number;
}

/** Storage errors are ignored, because uploads work without the store. */
export interface BatchStore {
  save: (batch: InterruptedBatch) => Promise<unknown>;
  remove: (id: string) => Promise<unknown>;
  /** Returns the current user's batches from tabs that were closed or reloaded. */
  listInterrupted: () => Promise<InterruptedBatch[]>;
}

/** A tab that has not updated a batch for this long is assumed to be closed. */
const TAB_TIMEOUT_MS = 10_000;
/** Existing databases use this name, so changing it needs a migration. */
const STORE_NAME = "left";

/** A batch is saved only while `hasAccess` is true for its project. Otherwise it continues from memory. */
export function createBatchStore(
  currentUser: () => string | undefined,
  hasAccess: (project: string) => boolean,
): BatchStore {
  // `sessionStorage` survives a reload, so a reloaded tab recognizes its own batches.
  const tab: string = (sessionStorage.tab ??= Math.random().toString(36).slice(2));
  return {
    async save(batch) {
      if (!hasAccess(batch.target.project)) return;
      const stored: StoredBatch = { ...batch, user: currentUser(), tab, seen: Date.now() };
      await transact("readwrite", (store) => store.put(stored)).catch(() => {});
    },
    remove: (id) => transact("readwrite", (store) => store.delete(id)).catch(() => {}),
    async listInterrupted() {
      const all: StoredBatch[] = await transact("readonly", (store) => store.getAll()).catch(() => []);
      const own = all.filter((batch) => batch.user === currentUser());
      return own.filter((batch) => batch.tab === tab || Date.now() - batch.seen > TAB_TIMEOUT_MS);
    },
  };
}

/** Removes the matching batches of all users and tabs. */
export async function removeBatches(matches: (batch: StoredBatch) => boolean) {
  await transact("readwrite", (store) => {
    const request = store.getAll();
    request.addEventListener("success", () => {
      for (const batch of request.result.filter(matches)) store.delete(batch.id);
    });
    return request;
  }).catch(() => {});
}

async function transact<Result>(
  mode: IDBTransactionMode,
  run: (store: IDBObjectStore) => IDBRequest<Result>,
) {
  const opening = indexedDB.open("uploads", 1);
  opening.onupgradeneeded = () => opening.result.createObjectStore(STORE_NAME, { keyPath: "id" });
  const database = await toPromise(opening);
  try {
    return await toPromise(run(database.transaction(STORE_NAME, mode).objectStore(STORE_NAME)));
  } finally {
    database.close();
  }
}

function toPromise<Result>(request: IDBRequest<Result>): Promise<Result> {
  return new Promise((resolve, reject) => {
    request.onsuccess = () => resolve(request.result);
    request.onerror = () => reject(request.error);
  });
}
