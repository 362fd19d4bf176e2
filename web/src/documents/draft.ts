// Unsaved edits to a file. A draft stays in localStorage until the server has it, so it survives a reload or
// an expired session. It overwrites only content that the user has seen, and is otherwise saved as a copy.

import { blake3 } from "@noble/hashes/blake3.js";
import { bytesToHex } from "@noble/hashes/utils.js";
import { batch, createSignal } from "solid-js";
import { Problem, fetchContent, api } from "../api/client";
import { refresh } from "../api/events";
import type { Entry } from "../api/types";
import { applyChanges } from "../files/apply-changes";
import { nameOf } from "../files/paths";
import { confirm } from "../components/confirm";
import { showToast } from "../components/toasts";
import { me } from "../session/session";
import { withRetry } from "../uploads/retry";
import { uploadFile } from "../uploads/tus";
import { featureTexts } from "../i18n/features";
import { draftKeys, draftPrefix } from "./stored-drafts";

const texts = () => featureTexts().documents.draft;

/** The time from the last keystroke to saving. */
const AUTOSAVE_DELAY_MS = 2000;
/**
 * Once the lock is this old, the next keystroke renews it. The server expires the lock after twice this time.
 */
const LOCK_RENEWAL_MS = 60_000;

/** The record in localStorage. */
export interface StoredDraft {
  project: string;
  path: string;
  /**
   * Hashes of the content that the draft may overwrite: the content that the user has seen, and the content
   * of any save that may have succeeded.
   */
  replaces: string[];
  /** The new content of the file. Absent once the server has it. */
  content?: string;
}

/** This page's unsaved drafts. */
const unsaved = new Set<Draft>();

function warnIfUnsaved(event: BeforeUnloadEvent) {
  if (unsaved.size > 0) event.preventDefault();
}

export function hashOf(bytes: Uint8Array): string {
  return bytesToHex(blake3(bytes));
}

/** Saves the drafts that earlier page loads left behind. */
export function saveStoredDrafts() {
  for (const key of draftKeys()) {
    void createDraft(JSON.parse(localStorage.getItem(key)!), undefined, key).close();
  }
}

export interface Draft {
  /** `undefined` until the first edit. */
  state: () => "unsaved" | "saved" | undefined;
  /**
   * The user who holds the file's lock, or "" for an application. While set, saving waits for the user's
   * choice.
   */
  lockHolder: () => string | undefined;
  /** Records the hash of the file's current content. Returns false if unsaved edits must be kept instead. */
  acceptRemote(hash: string): boolean;
  edit(content: string): void;
  /** Saves the draft under another name. */
  saveAsCopy(): Promise<void>;
  /** Discards the edits, and returns them. */
  discard(): StoredDraft;
  /** Saves the draft and releases the lock. */
  close(): Promise<void>;
}

/**
 * Starts a draft. If it is saved as a copy, `onCopied` receives the copy's name and the draft is finished.
 */
export function createDraft(
  data: StoredDraft,
  onCopied?: (name: string) => void,
  key = draftPrefix() + Math.random(),
): Draft {
  const [state, setState] = createSignal<"unsaved" | "saved">();
  const [lockHolder, setLockHolder] = createSignal<string>();
  // This is a function because the path changes when the draft is saved as a copy.
  const params = () => ({ project: data.project, path: data.path });
  // Adding the same listener again has no effect.
  addEventListener("beforeunload", warnIfUnsaved);
  let lockedAt = 0;
  let timer: number | undefined;
  let isClosed = false;
  let isCopy = false;
  let pending = Promise.resolve();
  /** The last value this draft saw under its localStorage key. */
  let stored = localStorage.getItem(key);

  /** Runs requests one at a time, retrying each until the server responds. */
  const enqueue = (step: () => Promise<unknown>) =>
    (pending = pending.then(() => withRetry(step)).then(() => {}, offerDownload));

  function persist(content: string | undefined) {
    data.content = content;
    // Another tab has taken over or extended the stored draft, so leave that key to it.
    if (localStorage.getItem(key) !== stored) key = draftPrefix() + Math.random();
    stored = null;
    if (content === undefined) {
      unsaved.delete(draft);
      return localStorage.removeItem(key);
    }
    unsaved.add(draft);
    try {
      localStorage.setItem(key, JSON.stringify(data));
    } catch {
      // Storage is full. The page still warns before unloading.
    }
    stored = localStorage.getItem(key);
  }

  /** Locks the file and returns it, or `undefined` if it is gone or someone else holds the lock. */
  async function lock(): Promise<Entry | undefined> {
    try {
      const entry = await api.put("/api/projects/{project}/locks/{path}", { params: params() });
      lockedAt = Date.now();
      setLockHolder(undefined);
      return entry;
    } catch (error) {
      const { status } = error as Problem;
      if (status !== 404 && status !== 423) throw error;
      const user =
        status === 423 &&
        (await api.get("/api/projects/{project}/files/{path}", { params: params() })).locked_by;
      setLockHolder(user === false ? undefined : user && user !== me()?.user ? user : "");
    }
  }

  async function save(): Promise<void> {
    if (data.content === undefined) return;
    const entry = await lock();
    if (lockHolder() !== undefined && !isClosed) return;
    const remoteHash = entry && (entry.hash ?? hashOf(await fetchContent(data.project, data.path)));
    const { project, path, content } = data;
    if (content === undefined) return;
    const bytes = new TextEncoder().encode(content);
    const hash = hashOf(bytes);
    if (remoteHash !== hash) {
      if (!remoteHash || !data.replaces.includes(remoteHash)) return saveCopy();
      // Record the new hash first, because the response may be lost.
      data.replaces = [remoteHash, hash];
      persist(content);
      try {
        const file = new File([bytes], nameOf(path));
        await uploadFile(
          { project, path, file, replaces: entry!.version },
          new AbortController().signal,
          () => {},
        );
      } catch (error) {
        if ((error as Problem).code === "conflict") return save();
        throw error;
      }
    }
    data.replaces = [hash];
    // Edits made in the meantime have their own save queued.
    if (data.content !== content) return persist(data.content);
    persist(undefined);
    setState("saved");
    refresh();
    if (!isCopy) return;
    isCopy = false;
    // Switch to the copy only now, so that no keystrokes are lost.
    if (!isClosed) onCopied?.(nameOf(path));
    showToast(texts().copied(nameOf(path)));
  }

  async function saveCopy() {
    await unlock();
    const add = { op: "add", path: data.path, content: "", on_conflict: "keep_both", parents: true } as const;
    const [created] = await applyChanges(data.project, [add]);
    Object.assign(data, { path: created!.path, replaces: [hashOf(new Uint8Array())] });
    isCopy = true;
    await save();
  }

  async function unlock() {
    // If this fails, the lock expires on its own.
    if (lockedAt)
      await api.delete("/api/projects/{project}/locks/{path}", { params: params() }).catch(() => {});
    lockedAt = 0;
  }

  /** Offers the text as a download when the server rejects it, for example because the project is full. */
  function offerDownload(error: Error) {
    const name = nameOf(data.path);
    async function run() {
      const link = document.createElement("a");
      link.href = URL.createObjectURL(new Blob([data.content!]));
      link.download = name;
      link.click();
      if (isClosed) persist(undefined);
    }
    if (data.content === undefined) return;
    confirm({ title: texts().rejected(name), text: error.message, confirmLabel: texts().download, run });
  }

  const draft: Draft = {
    state,
    lockHolder,
    acceptRemote(hash) {
      if (data.content === undefined) data.replaces = [hash];
      return data.content === undefined;
    },
    edit(content) {
      persist(content);
      setState("unsaved");
      if (Date.now() - lockedAt > LOCK_RENEWAL_MS && lockHolder() === undefined) {
        lockedAt = Date.now();
        void enqueue(lock);
      }
      clearTimeout(timer);
      timer = window.setTimeout(() => enqueue(save), AUTOSAVE_DELAY_MS);
    },
    saveAsCopy: () => enqueue(saveCopy),
    discard() {
      const discarded = { ...data };
      persist(undefined);
      lockedAt = 0;
      batch(() => (setState(undefined), setLockHolder(undefined)));
      return discarded;
    },
    close() {
      isClosed = true;
      clearTimeout(timer);
      persist(data.content);
      return enqueue(() => save().finally(unlock));
    },
  };
  return draft;
}
