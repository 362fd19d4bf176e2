// The upload queue. New files start immediately, files that the server already has are skipped, and the user is
// prompted once per batch about name conflicts. `instance.ts` connects the queue to the server and the browser.

import { createSignal } from "solid-js";
import { Problem } from "../api/client";
import type { Entry } from "../api/types";
import type { Target } from "../files/apply-changes";
import { joinPath, nameOf, parentOf } from "../files/paths";
import { MAX_BUNDLE_FILES, canBundle } from "./bundle";
import { findFreePath, isIdentical } from "./compare";
import type { Folders, KnownFolders } from "./folders";
import type { BatchStore, InterruptedBatch } from "./interrupted";
import type { Retry } from "./retry";
import { createSpeedEstimator } from "./speed";
import { connectionsFor, type Upload } from "./tus";
import { walk, type Source, type WalkedFile } from "./walk";

/** Browsers open six connections per server. One stays free for the page's own requests. */
const MAX_CONNECTIONS = 5;
const MAX_LOOKUP_PATHS = 1000;
const PROGRESS_INTERVAL_MS = 200;
/** How long the final totals stay visible. */
const LINGER_MS = 2000;
const MAX_SAVED_NAMES = 100;

const NO_TOTALS = { files: 0, done: 0, added: 0, identical: 0, bytes: 0, doneBytes: 0 };

/** The functions that send requests make a single attempt. The queue wraps them in `retry`. */
export interface UploadQueueDeps {
  trackFolders: (target: Target, known: KnownFolders) => Folders;
  upload: (upload: Upload, signal: AbortSignal, onProgress: (bytes: number) => void) => Promise<void>;
  /** Returns whether each file was added. */
  uploadBundle: (uploads: Upload[], signal: AbortSignal) => Promise<boolean[]>;
  retry: Retry;
  store: BatchStore;
  onUploaded: () => void;
  onError: (error: unknown) => void;
}

/** The files from one drop, paste or file picker. */
interface Batch {
  id: string;
  target: Target;
  /** The names of the top-level folders, and of the top-level files that are not on the server yet. */
  names: Set<string>;
  handles: FileSystemHandle[];
  /** How many files are not yet uploaded or skipped. */
  remaining: number;
  /** How many files the server already had. */
  identical: number;
  /** True once all files have been discovered. */
  isScanned: boolean;
  folders: Folders;
}

interface QueuedFile extends Upload {
  batch: Batch;
  sentBytes: number;
  /** Set after the file has failed in a bundle, because only its own request reports the reason. */
  sendAlone?: boolean;
}

/** A file whose path is occupied by a different file or by a folder. */
export interface Conflict {
  path: string;
  file: File;
  entry: Entry;
}

export type Resolution = "replace" | "keep_both" | "skip";

/** The conflicts of one batch, waiting for the user's decision. */
export interface ConflictPrompt {
  target: Target;
  conflicts: Conflict[];
  /** How many other files were skipped because the server already has them. */
  identical: number;
  resolve: (choose: (conflict: Conflict) => Resolution) => void;
}

export interface RejectedFile {
  path: string;
  file: File;
  /** A `Problem` if the server rejected the file. Any other error means that the file is unreadable. */
  error: Error;
  batch: Batch;
}

/** Source: WICG File System Access, `requestPermission`. */
interface HandleWithPermission {
  requestPermission?: (descriptor: { mode: "read" }) => Promise<PermissionState>;
}

export type UploadQueue = ReturnType<typeof createUploadQueue>;

export function createUploadQueue(deps: UploadQueueDeps) {
  const { retry, store } = deps;
  const lookup = (batch: Batch, paths: string[]) => retry(() => batch.folders.lookup(paths));

  const smallFiles: QueuedFile[] = [];
  const largeFiles: QueuedFile[] = [];
  /** The files in a bundle share one controller. */
  const inFlight = new Map<QueuedFile, AbortController>();
  const batches = new Set<Batch>();
  const totals = { ...NO_TOTALS };
  const estimateSpeed = createSpeedEstimator();
  let progressTimer: ReturnType<typeof setTimeout> | undefined;
  let lingerTimer: ReturnType<typeof setTimeout> | undefined;

  const [prompts, setPrompts] = createSignal<ConflictPrompt[]>([]);
  const [rejected, setRejected] = createSignal<RejectedFile[]>([]);
  const [interrupted, setInterrupted] = createSignal<InterruptedBatch[]>([]);
  const [isPaused, setPaused] = createSignal(false);
  const [progress, setProgress] = createSignal(summarize());

  void store.listInterrupted().then(setInterrupted);

  /** Uploads files into a folder. Resolves once all of them have been discovered and looked up. */
  async function add(source: Source, target: Target, known: KnownFolders = new Map()) {
    const id = crypto.getRandomValues(new Uint32Array(2)).join("-");
    const names = topLevelNames(source);
    const { handles } = source;
    const batch: Batch = {
      id,
      target,
      names,
      handles,
      remaining: 0,
      identical: 0,
      isScanned: false,
      folders: deps.trackFolders(target, known),
    };
    if (batches.size === 0) resetTotals();
    batches.add(batch);
    // Adding the same files again resumes an interrupted batch.
    interrupted()
      .filter((old) => old.target.project === target.project && old.target.path === target.path)
      .filter((old) => old.names.every((name) => names.has(name)))
      .forEach(dismissInterrupted);
    try {
      await scan(batch, source);
    } catch (error) {
      // For example, a folder is unreadable. Files that are already queued are still uploaded.
      const queued = [...smallFiles, ...largeFiles, ...inFlight.keys()].filter(
        (file) => file.batch === batch,
      );
      totals.files -= batch.remaining - queued.length;
      batch.remaining = queued.length;
      throw error;
    } finally {
      batch.isScanned = true;
      removeIfDone(batch);
    }
  }

  async function scan(batch: Batch, source: Source) {
    const existing: Conflict[] = [];
    const discovered: WalkedFile[] = [];
    // The walk continues during a lookup. Files discovered in the meantime go into the next lookup.
    let pendingLookup: Promise<void> | undefined;
    const startLookup = () => {
      pendingLookup = enqueueNew(batch, discovered.splice(0, MAX_LOOKUP_PATHS)).then((more) => {
        existing.push(...more);
        pendingLookup = undefined;
      });
      // Avoid an unhandled rejection. The second loop below rethrows the error.
      pendingLookup.catch(() => {});
    };
    for await (const { path, file } of walk(source)) {
      discovered.push({ path: joinPath(batch.target.path, path), file });
      totals.files += 1;
      batch.remaining += 1;
      scheduleProgress();
      if (!pendingLookup) startLookup();
    }
    while (pendingLookup || discovered.length > 0) {
      if (!pendingLookup) startLookup();
      await pendingLookup;
    }
    await skipOrPrompt(batch, existing);
  }

  /** Queues the files whose paths are free, creates empty folders, and returns the other files. */
  async function enqueueNew(batch: Batch, files: WalkedFile[]): Promise<Conflict[]> {
    const paths = files.map((file) => file.path);
    const entries = await lookup(batch, paths);
    const existing: Conflict[] = [];
    const emptyFolders: string[] = [];
    for (const [index, { path, file }] of files.entries()) {
      const entry = entries[index];
      if (!file && entry && !(entry instanceof Problem)) skipIdentical(batch, path);
      else if (!file) emptyFolders.push(path);
      else if (entry instanceof Problem) reject({ batch, path, file }, entry);
      else if (entry) existing.push({ path, file, entry });
      else enqueue(batch, path, file, 0);
    }
    if (emptyFolders.length > 0) {
      try {
        await retry(() => batch.folders.create(emptyFolders));
        totals.added += emptyFolders.length;
      } catch (error) {
        deps.onError(error);
      }
      emptyFolders.forEach(() => markDone(batch));
    }
    return existing;
  }

  /** Skips the files that are identical on the server, and prompts the user about the rest. */
  async function skipOrPrompt(batch: Batch, existing: Conflict[]) {
    const conflicts: Conflict[] = [];
    for (const conflict of existing) {
      if (await isIdentical(conflict.file, conflict.entry).catch(() => false))
        skipIdentical(batch, conflict.path);
      else conflicts.push(conflict);
    }
    if (conflicts.length === 0) return;
    if (batch.target.keepsBoth) {
      await resolveConflicts(batch, conflicts, () => "keep_both");
      return;
    }

    const prompt: ConflictPrompt = {
      target: batch.target,
      conflicts,
      identical: batch.identical,
      resolve(choose) {
        setPrompts((all) => all.filter((other) => other !== prompt));
        void resolveConflicts(batch, conflicts, choose);
      },
    };
    setPrompts((all) => [...all, prompt]);
  }

  async function resolveConflicts(
    batch: Batch,
    conflicts: Conflict[],
    choose: (conflict: Conflict) => Resolution,
  ) {
    for (const conflict of conflicts) {
      const { path, file, entry } = conflict;
      const resolution = choose(conflict);
      if (resolution === "skip") {
        markDone(batch);
      } else if (resolution === "replace" && entry.type !== "folder") {
        enqueue(batch, path, file, entry.version);
      } else {
        // A file never replaces a folder, so in that case, too, the file is uploaded under a free name.
        try {
          const freePath = await findFreePath((paths) => lookup(batch, paths), path, file);
          if (freePath) enqueue(batch, freePath, file, 0);
          else markDone(batch);
        } catch (error) {
          reject({ batch, path, file }, error);
        }
      }
    }
  }

  /** Compares files with the server again, and then uploads, skips or prompts. */
  async function recheck(batch: Batch, files: WalkedFile[]) {
    await skipOrPrompt(batch, await enqueueNew(batch, files));
  }

  function enqueue(batch: Batch, path: string, file: File, replaces: number) {
    totals.bytes += file.size;
    const queue = connectionsFor(file) > 1 ? largeFiles : smallFiles;
    const parentId = batch.folders.known.get(parentOf(path))?.id;
    queue.push({ batch, project: batch.target.project, path, parentId, file, replaces, sentBytes: 0 });
    // Deferred, so that files from the same lookup can be bundled.
    queueMicrotask(startUploads);
  }

  /** Fills the free connections with at most one large file, and uses the rest for small files. */
  function startUploads() {
    for (;;) {
      const requests = new Map(
        [...inFlight].map(([{ file }, controller]) => [controller, connectionsFor(file)]),
      );
      const connectionCounts = [...requests.values()];
      const free = MAX_CONNECTIONS - connectionCounts.reduce((sum, count) => sum + count, 0);
      const isSendingLarge = connectionCounts.some((count) => count > 1);
      const queue = largeFiles.length > 0 && !isSendingLarge ? largeFiles : smallFiles;
      const first = queue[0];
      if (!first || isPaused() || free < connectionsFor(first.file)) break;
      const end = queue.findIndex(
        (file, index) => index === MAX_BUNDLE_FILES || file.sendAlone || !canBundle(first, file),
      );
      const count = end < 0 ? queue.length : end;
      if (count > 1) void sendBundle(queue.splice(0, count));
      else void sendFile(queue.shift()!);
    }
    scheduleProgress();
  }

  async function sendBundle(files: QueuedFile[]) {
    const controller = new AbortController();
    const { signal } = controller;
    for (const file of files) inFlight.set(file, controller);
    const added = await retry(() => deps.uploadBundle(files, signal), signal).catch((): boolean[] => []);
    for (const [index, file] of files.entries()) {
      inFlight.delete(file);
      if (added[index]) markUploaded(file);
      else smallFiles.unshift({ ...file, sendAlone: !signal.aborted });
    }
    startUploads();
  }

  async function sendFile(file: QueuedFile) {
    const controller = new AbortController();
    const { signal } = controller;
    const onProgress = (bytes: number) => {
      file.sentBytes = bytes;
      scheduleProgress();
    };
    inFlight.set(file, controller);
    try {
      await retry(() => deps.upload(file, signal, onProgress), signal);
      markUploaded(file);
    } catch (error) {
      totals.bytes -= file.file.size;
      if (signal.aborted) {
        enqueue(file.batch, file.path, file.file, file.replaces);
      } else if (error instanceof Problem && error.code === "conflict") {
        // Another client wrote to the path first, or the response to an earlier attempt was lost.
        recheck(file.batch, [file]).catch((recheckError) => reject(file, recheckError));
      } else if (error instanceof Problem && error.code === "not-found") {
        await rejectNotFound(file, error);
      } else {
        reject(file, error);
      }
    }
    inFlight.delete(file);
    startUploads();
  }

  function reject({ batch, path, file }: Omit<RejectedFile, "error">, error: unknown) {
    setRejected((all) => [...all, { batch, path, file, error: error as Error }]);
  }

  /** Rejects a file that got a 404. If its folder is gone, the folder's queued files are not even sent. */
  async function rejectNotFound(file: QueuedFile, error: Problem) {
    const [found] = await lookup(file.batch, [file.path]).catch(() => []);
    if (!(found instanceof Problem)) return reject(file, error);

    reject(file, found);
    for (const queue of [smallFiles, largeFiles]) {
      for (const other of queue.splice(0)) {
        if (other.batch === file.batch && other.parentId === file.parentId) {
          totals.bytes -= other.file.size;
          reject(other, found);
        } else {
          queue.push(other);
        }
      }
    }
  }

  async function retryRejected() {
    const files = rejected();
    setRejected([]);
    for (const batch of new Set(files.map((file) => file.batch))) {
      const ofBatch = files.filter((file) => file.batch === batch);
      await recheck(batch, ofBatch);
    }
  }

  function skipRejected() {
    const files = rejected();
    setRejected([]);
    for (const file of files) markDone(file.batch);
  }

  /** Aborts the uploads in flight, and puts them back into the queue. */
  function pause() {
    setPaused(true);
    inFlight.forEach((controller) => controller.abort());
  }

  function resume() {
    setPaused(false);
    startUploads();
  }

  /** Returns false if the browser cannot reopen the files, so that the user has to add them again. */
  async function resumeInterrupted({ handles, target, folders }: InterruptedBatch): Promise<boolean> {
    const permissions = await Promise.all(
      handles.map((handle) => (handle as HandleWithPermission).requestPermission?.({ mode: "read" })),
    );
    if (handles.length === 0 || permissions.some((permission) => permission !== "granted")) return false;
    await add({ files: [], entries: [], handles }, target, folders);
    return true;
  }

  /** Forgets an interrupted batch. Files that were already uploaded stay on the server. */
  function dismissInterrupted(batch: InterruptedBatch) {
    setInterrupted((all) => all.filter((other) => other !== batch));
    void store.remove(batch.id);
  }

  function markUploaded(file: QueuedFile) {
    totals.doneBytes += file.file.size;
    totals.added += 1;
    forgetName(file.batch, file.path);
    markDone(file.batch);
    deps.onUploaded();
  }

  function skipIdentical(batch: Batch, path: string) {
    forgetName(batch, path);
    totals.identical += 1;
    batch.identical += 1;
    markDone(batch);
  }

  /** Counts one file of a batch as uploaded or skipped. */
  function markDone(batch: Batch) {
    totals.done += 1;
    batch.remaining -= 1;
    scheduleProgress();
    removeIfDone(batch);
  }

  function removeIfDone(batch: Batch) {
    if (!batch.isScanned || batch.remaining > 0) return;
    batches.delete(batch);
    void store.remove(batch.id);
  }

  /** Publishes the progress and saves the unfinished batches, at most once per interval. */
  function scheduleProgress() {
    progressTimer ??= setTimeout(() => {
      progressTimer = undefined;
      setProgress(summarize());
      saveBatches();
      clearTimeout(lingerTimer);
      if (batches.size === 0) lingerTimer = setTimeout(resetTotals, LINGER_MS);
      // A stalled upload reports nothing, but its speed must expire, and other tabs must see that it is alive.
      if (inFlight.size > 0) scheduleProgress();
    }, PROGRESS_INTERVAL_MS);
  }

  function saveBatches() {
    for (const { id, target, names, handles, folders, remaining } of batches) {
      void store.save({
        id,
        target,
        names: [...names].slice(0, MAX_SAVED_NAMES),
        handles,
        folders: folders.known,
        count: remaining,
      });
    }
  }

  function resetTotals() {
    clearTimeout(lingerTimer);
    Object.assign(totals, NO_TOTALS);
    setProgress(summarize());
  }

  function summarize() {
    const active = [...inFlight.keys()];
    const sentBytes = totals.doneBytes + active.reduce((sum, file) => sum + file.sentBytes, 0);
    const folders = new Set([...batches].map(({ target }) => target.name));
    return {
      ...totals,
      /** The name of the target folder, unless there are several. */
      folder: folders.size === 1 ? [...folders][0] : undefined,
      isDone: batches.size === 0,
      active: active.map(({ path, file, sentBytes }) => ({
        path,
        size: file.size,
        type: file.type,
        sentBytes,
      })),
      ...estimateSpeed(sentBytes, totals),
    };
  }

  return {
    add,
    saveBatches,
    progress,
    isSending: () => inFlight.size > 0,
    isPaused,
    pause,
    resume,
    prompts,
    rejected,
    retryRejected,
    skipRejected,
    interrupted,
    resumeInterrupted,
    dismissInterrupted,
  };
}

/** Records that a file is on the server, so that the user need not add it again after an interruption. */
function forgetName({ names, target }: Batch, path: string) {
  if (parentOf(path) === target.path) names.delete(nameOf(path));
}

function topLevelNames({ files, entries, handles }: Source): Set<string> {
  const names = [
    ...files.map((file) => file.webkitRelativePath.split("/")[0] || file.name),
    ...[...entries, ...handles].map((item) => item.name),
  ];
  return new Set(names);
}
