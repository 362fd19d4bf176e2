// Finds drafts in this browser that have not reached the server.

import { basePath } from "../router";
import { me } from "../session/session";

/** The record in localStorage, which `draft-cipher.ts` reads and writes. */
export interface StoredDraft {
  project: string;
  /** The file's ID. Absent in the drafts of version 0.1.0. */
  id?: string;
  /** Where the file was last seen. Only the ID determines where the draft is saved. */
  path: string;
  /**
   * Hashes of the content that the draft may overwrite: the content that the user has seen, and the content
   * of any save that may have succeeded.
   */
  replaces: string[];
  /** The new content of the file. Absent once the server has it. */
  content?: string;
}

/** This page's unsaved drafts, with their keys in localStorage. */
export const unsavedDrafts = new Map<StoredDraft, string>();

/** The prefix of the user's draft keys. It includes the base path, because servers may share a host. */
export const draftPrefix = () => `draft/${me()?.user}${basePath}:`;

export const draftKeys = () => Object.keys(localStorage).filter((key) => key.startsWith(draftPrefix()));
