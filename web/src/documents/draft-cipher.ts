// Encrypts the drafts in localStorage with a key that the server gives only to their user. When a session expires
// or is revoked, the browser drops the key, so that only the same user's next login can read the text.

import { xchacha20poly1305 } from "@noble/ciphers/chacha.js";
import { managedNonce } from "@noble/ciphers/utils.js";
import { blake3 } from "@noble/hashes/blake3.js";
import { me } from "../session/session";
import type { StoredDraft } from "./stored-drafts";

/** Stays below the number of arguments that a function call can take. */
const SLICE_BYTES = 0x8000;

const utf8 = (text: string) => new TextEncoder().encode(text);

function cipher() {
  const secret = me()?.draft_key;
  if (!secret) throw new Error("the session has no key for drafts");
  return managedNonce(xchacha20poly1305)(blake3(utf8(secret)));
}

/** Throws if the storage is full. */
export function writeDraft(key: string, draft: StoredDraft) {
  const bytes = cipher().encrypt(utf8(JSON.stringify(draft)));
  let binary = "";
  for (let start = 0; start < bytes.length; start += SLICE_BYTES)
    binary += String.fromCharCode(...bytes.subarray(start, start + SLICE_BYTES));
  localStorage.setItem(key, btoa(binary));
}

/** Returns `undefined` for the draft of a removed user who had the same name. */
export function readDraft(key: string): StoredDraft | undefined {
  const stored = localStorage.getItem(key)!;
  try {
    // Version 0.1.0 stored plain JSON.
    if (stored.startsWith("{")) return JSON.parse(stored);
    const bytes = Uint8Array.from(atob(stored), (char) => char.charCodeAt(0));
    return JSON.parse(new TextDecoder().decode(cipher().decrypt(bytes)));
  } catch {
    return undefined;
  }
}
