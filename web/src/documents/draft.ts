// Unsaved edits to a file. A draft stays in localStorage until the server has it, so it survives a reload or
// an expired session. It overwrites only content that the user has seen, and is otherwise saved as a copy.
//
// A draft follows its file by ID. If the file has left its project, the old place may have readers for whom the
// text was not meant, so the copy goes to the user's private project.

import { blake3 } from "@noble/hashes/blake3.js";
import { bytesToHex } from "@noble/hashes/utils.js";
import { batch, createSignal } from "solid-js";
import { Problem, fetchContent, api } from "../api/client";
import { refresh } from "../api/events";
import type { Entry } from "../api/types";
import { applyChanges } from "../files/apply-changes";
import { formatLocation } from "../files/locations";
import { nameOf } from "../files/paths";
import { confirm } from "../components/confirm";
import { showToast } from "../components/toasts";
import { loadProjects, privateProject } from "../layout/projects";
import { me } from "../session/session";
import { fetchReaders } from "../sharing/readers";
import { withRetry } from "../uploads/retry";
import { uploadOnce } from "../uploads/tus";
import { featureTexts } from "../i18n/features";
import { readDraft, writeDraft } from "./draft-cipher";
import { draftKeys, draftPrefix, unsavedDrafts, type StoredDraft } from "./stored-drafts";

const texts = () => featureTexts().documents.draft;

/** The time from the last keystroke to saving. */
const AUTOSAVE_DELAY_MS = 2000;
/**
 * Once the lock is this old, the next keystroke renews it. The server expires the lock after twice this time.
 */
const LOCK_RENEWAL_MS = 60_000;

function warnIfUnsaved(event: BeforeUnloadEvent) {
  if (unsavedDrafts.size > 0) event.preventDefault();
}

export function hashOf(bytes: Uint8Array): string {
  return bytesToHex(blake3(bytes));
}

/** Saves the drafts that earlier page loads left behind. */
export function saveStoredDrafts() {
  const ownKeys = new Set(unsavedDrafts.values());
  for (const key of draftKeys()) {
    const data = ownKeys.has(key) ? undefined : readDraft(key);
    if (data) void createDraft(data, undefined, key).close();
  }
}

/** Returns the ID of the private project. Throws if someone else could read a new file at its top. */
async function findPrivatePlace(): Promise<string> {
  await loadProjects();
  const project = privateProject()?.id;
  if (!project) throw new Error(texts().gone);

  const { links, invites } = await fetchReaders(project, "");
  const hasLink = links.some(({ reach, kind }) => reach === "item" && kind !== "upload");
  if (hasLink || invites.length > 0) throw new Error(texts().gone);
  return project;
}

/** Returns the ID of the file at the draft's path, unless its content shows that it may be another file. */
async function findSeenFile({ project, path, replaces }: StoredDraft): Promise<string | undefined> {
  const request = { params: { project }, body: { paths: [path] } };
  const [entry] = (await api.post("/api/projects/{project}/entries/lookup", request)).items;
  if (entry?.type !== "file") return undefined;
  return replaces.includes(entry.hash ?? hashOf(await fetchContent(project, path))) ? entry.id : undefined;
}

export interface Draft {
  /** `undefined` until the first edit. */
  state: () => "unsaved" | "saved" | undefined;
  /**
   * The user who holds the file's lock, or "" for an application. While set, saving waits for the user's
   * choice.
   */
  lockHolder: () => string | undefined;
  /** Records which file and content the user sees. Returns false if unsaved edits must be kept instead. */
  acceptRemote(id: string, hash: string): boolean;
  edit(content: string): void;
  /** Saves the draft under another name. */
  saveAsCopy(): Promise<void>;
  /** Discards the edits, and returns them. */
  discard(): StoredDraft;
  /** Saves the draft and releases the lock. */
  close(): Promise<void>;
}

/**
 * Starts a draft. If it is saved as a copy, `onCopied` receives the copy's place and the draft is finished.
 */
export function createDraft(
  data: StoredDraft,
  onCopied?: (copy: { project: string; path: string }) => void,
  key = draftPrefix() + Math.random(),
): Draft {
  const [state, setState] = createSignal<"unsaved" | "saved">();
  const [lockHolder, setLockHolder] = createSignal<string>();
  // This is a function because the file can move, and the draft can be saved as a copy.
  const params = () => ({ project: data.project, path: data.path });
  // Adding the same listener again has no effect.
  addEventListener("beforeunload", warnIfUnsaved);
  let lockedAt = 0;
  let timer: number | undefined;
  let isClosed = false;
  /** Set from the creation of a copy until it has the text. Says where the text went, and why. */
  let copyNotice: string | undefined;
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
      unsavedDrafts.delete(data);
      return localStorage.removeItem(key);
    }
    unsavedDrafts.set(data, key);
    try {
      writeDraft(key, data);
    } catch {
      // Storage is full. The page still warns before unloading.
    }
    stored = localStorage.getItem(key);
  }

  /** Updates the path of the file. Returns false if the file is no longer in its project. */
  async function locate(): Promise<boolean> {
    data.id ??= await findSeenFile(data);
    if (!data.id) return false;
    const request = { params: { project: data.project }, body: { ids: [data.id] } };
    const [entry] = (await api.post("/api/projects/{project}/entries/lookup", request)).items;
    if (entry) data.path = entry.path;
    return Boolean(entry);
  }

  /** Locks the file and returns it, or `undefined` if it is gone or someone else holds the lock. */
  async function lock(): Promise<Entry | undefined> {
    if (!(await locate())) return void setLockHolder(undefined);
    try {
      const entry = await api.put("/api/projects/{project}/locks/{path}", { params: params() });
      lockedAt = Date.now();
      setLockHolder(undefined);
      if (entry.id === data.id) return entry;
      await unlock();
    } catch (error) {
      const { status } = error as Problem;
      if (status === 423) {
        const user = (await api.get("/api/projects/{project}/files/{path}", { params: params() })).locked_by;
        return void setLockHolder(user && user !== me()?.user ? user : "");
      }
      if (status !== 404) throw error;
    }
    // The file has moved since it was located. This error is retried.
    throw Problem.from(503);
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
        // A retry has to start over, because another file may have taken the path by then.
        await uploadOnce(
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
    if (!copyNotice) return;
    showToast(copyNotice);
    copyNotice = undefined;
    // Switch to the copy only now, so that no keystrokes are lost.
    if (!isClosed) onCopied?.({ project, path });
  }

  async function saveCopy() {
    const isGone = !(await locate());
    await unlock();

    const project = isGone ? await findPrivatePlace() : data.project;
    const wanted = isGone ? nameOf(data.path) : data.path;
    const [created] = await applyChanges(project, [
      { op: "add", path: wanted, content: "", on_conflict: "keep_both" },
    ]);
    const path = created!.path!;
    Object.assign(data, { project, id: created!.id, path, replaces: [hashOf(new Uint8Array())] });
    copyNotice = isGone
      ? texts().rescued(nameOf(path), formatLocation({ project, path }))
      : texts().copied(nameOf(path));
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
    acceptRemote(id, hash) {
      if (data.content === undefined) Object.assign(data, { id, replaces: [hash] });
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
    // A retry must not create a second copy.
    saveAsCopy: () => enqueue(() => (copyNotice ? save() : saveCopy())),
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
