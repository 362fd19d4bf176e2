// What was typed into a file, until the server has it. Meanwhile, this browser keeps it, so that it outlasts
// the page and the log-in. It replaces only the content that the user has seen; otherwise, it becomes a copy.

import { blake3 } from "@noble/hashes/blake3.js";
import { bytesToHex } from "@noble/hashes/utils.js";
import { batch, createSignal } from "solid-js";
import { Problem, bytesOf, call, ofProject } from "../api/call";
import { refresh } from "../api/events";
import type { Entry } from "../api/types";
import { change } from "../files/changes";
import { nameOf } from "../files/paths";
import { confirm } from "../parts/confirm";
import { report } from "../parts/messages";
import { me } from "../session/session";
import { patiently } from "../uploads/patience";
import { send } from "../uploads/send";
import { words } from "../words";
import { draftKeys, draftPrefix } from "./left";

const texts = words({
  en: {
    copied: (name: string) => `Nothing was replaced. Your text is in “${name}”.`,
    refused: (name: string) => `“${name}” cannot be saved`,
    download: "Download your text",
  },
  de: {
    copied: (name) => `Nichts wurde ersetzt. Dein Text ist in „${name}“.`,
    refused: (name) => `„${name}“ lässt sich nicht speichern`,
    download: "Deinen Text herunterladen",
  },
});

/** The time from the last key to saving, in milliseconds. */
const pause = 2000;
/** A key renews a lock of this age, in milliseconds. The server ends it after twice that. */
const lockAgeMax = 60_000;

/** What the browser keeps. */
export interface Kept {
  project: string;
  path: string;
  /** The hashes of the contents that it may replace: what the user has seen, and what may have arrived. */
  replaces: string[];
  /** What the file is to contain; absent if the server has it. */
  content?: string;
}

/** The drafts of this page that are not saved. */
const unsaved = new Set<Draft>();
addEventListener("beforeunload", (event) => unsaved.size > 0 && event.preventDefault());

export function hashOf(bytes: Uint8Array): string {
  return bytesToHex(blake3(bytes));
}

/** Saves what earlier pages have left. */
export function saveLeft() {
  for (const key of draftKeys()) {
    void createDraft(JSON.parse(localStorage.getItem(key)!), undefined, key).close();
  }
}

export interface Draft {
  /** `undefined` until something is typed. */
  state: () => "unsaved" | "saved" | undefined;
  /** The user who has locked the file, or an empty text for a program. Saving waits for a choice then. */
  holder: () => string | undefined;
  /** Learns what the file contains now. Returns false if what was typed has to stay. */
  follow(hash: string): boolean;
  type(content: string): void;
  /** Saves it under another name. */
  copy(): Promise<void>;
  /** Drops what was typed. Returns it. */
  drop(): Kept;
  /** Saves it, and ends the lock. */
  close(): Promise<void>;
}

/** Begins a draft. `onCopied` gets the name of the copy, after which this one is over. */
export function createDraft(
  kept: Kept,
  onCopied?: (name: string) => void,
  key = draftPrefix() + Math.random(),
): Draft {
  const [state, setState] = createSignal<"unsaved" | "saved">();
  const [holder, setHolder] = createSignal<string>();
  const address = (kind: string) => ofProject(kept.project, kind, ...kept.path.split("/"));
  let lockedAt = 0;
  let timer: number | undefined;
  let isClosed = false;
  let isCopy = false;
  let work = Promise.resolve();
  /** What this draft has last seen under its key. */
  let stored = localStorage.getItem(key);

  /** Runs one request after the other, each until the server has answered. */
  const queue = (step: () => Promise<unknown>) =>
    (work = work.then(() => patiently(step)).then(() => {}, refused));

  function keep(content: string | undefined) {
    kept.content = content;
    // Another tab has taken it over, or has typed more. That is its draft now.
    if (localStorage.getItem(key) !== stored) key = draftPrefix() + Math.random();
    stored = null;
    if (content === undefined) {
      unsaved.delete(draft);
      return localStorage.removeItem(key);
    }
    unsaved.add(draft);
    try {
      localStorage.setItem(key, JSON.stringify(kept));
    } catch {
      // There is no room. The page still asks before it is left.
    }
    stored = localStorage.getItem(key);
  }

  /** Returns the file, or `undefined` if it has gone or another user has the lock. */
  async function lock(): Promise<Entry | undefined> {
    try {
      const entry = await call<Entry>("PUT", address("locks"));
      lockedAt = Date.now();
      setHolder(undefined);
      return entry;
    } catch (error) {
      const { status } = error as Problem;
      if (status !== 404 && status !== 423) throw error;
      const user = status === 423 && (await call<Entry>("GET", address("files"))).locked_by;
      setHolder(user === false ? undefined : user && user !== me()?.user ? user : "");
    }
  }

  async function save(): Promise<void> {
    if (kept.content === undefined) return;
    const entry = await lock();
    if (holder() !== undefined && !isClosed) return;
    const there = entry && (entry.hash ?? hashOf(await bytesOf(kept.project, kept.path)));
    const { project, path, content } = kept;
    if (content === undefined) return;
    const bytes = new TextEncoder().encode(content);
    const hash = hashOf(bytes);
    if (there !== hash) {
      if (!there || !kept.replaces.includes(there)) return saveCopy();
      // The answer may get lost.
      kept.replaces = [there, hash];
      keep(content);
      try {
        const file = new File([bytes], nameOf(path));
        await send({ project, path, file, replaces: entry!.version }, new AbortController().signal, () => {});
      } catch (error) {
        if ((error as Problem).kind === "conflict") return save();
        throw error;
      }
    }
    kept.replaces = [hash];
    // What was typed meanwhile has its own turn.
    if (kept.content !== content) return keep(kept.content);
    keep(undefined);
    setState("saved");
    refresh();
    if (!isCopy) return;
    isCopy = false;
    // Only now, so that no key is lost that came meanwhile.
    if (!isClosed) onCopied?.(nameOf(path));
    report(texts().copied(nameOf(path)));
  }

  async function saveCopy() {
    await unlock();
    const add = { op: "add", path: kept.path, content: "", on_conflict: "keep_both", parents: true } as const;
    const [made] = await change(kept.project, [add]);
    Object.assign(kept, { path: made!.path, replaces: [hashOf(new Uint8Array())] });
    isCopy = true;
    await save();
  }

  async function unlock() {
    // If this fails, the lock ends by itself.
    if (lockedAt) await call("DELETE", address("locks")).catch(() => {});
    lockedAt = 0;
  }

  /** Offers the text that the server does not take, for example because the project is full. */
  function refused(why: Error) {
    const name = nameOf(kept.path);
    async function run() {
      const link = document.createElement("a");
      link.href = URL.createObjectURL(new Blob([kept.content!]));
      link.download = name;
      link.click();
      if (isClosed) keep(undefined);
    }
    if (kept.content === undefined) return;
    confirm({ title: texts().refused(name), text: why.message, button: texts().download, run });
  }

  const draft: Draft = {
    state,
    holder,
    follow(hash) {
      if (kept.content === undefined) kept.replaces = [hash];
      return kept.content === undefined;
    },
    type(content) {
      keep(content);
      setState("unsaved");
      if (Date.now() - lockedAt > lockAgeMax && holder() === undefined) {
        lockedAt = Date.now();
        void queue(lock);
      }
      clearTimeout(timer);
      timer = window.setTimeout(() => queue(save), pause);
    },
    copy: () => queue(saveCopy),
    drop() {
      const dropped = { ...kept };
      keep(undefined);
      lockedAt = 0;
      batch(() => (setState(undefined), setHolder(undefined)));
      return dropped;
    },
    close() {
      isClosed = true;
      clearTimeout(timer);
      keep(kept.content);
      return queue(() => save().finally(unlock));
    },
  };
  return draft;
}
