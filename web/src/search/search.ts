// Searches all projects by name, and remembers the last searches in this browser.

import { createResource, createSignal, type Accessor } from "solid-js";
import { call } from "../api/call";
import type { PlacedEntry } from "../api/types";

export type KindFilter = "image" | "document" | "folder";

export interface Search {
  q: string;
  project?: string;
  kind?: KindFilter;
  /** The number of days since the last change. */
  days?: number;
  limit?: number;
}

export interface Found {
  items: PlacedEntry[];
  /** `null` for very many. */
  total: number | null;
}

const day = 24 * 3600 * 1000;
const rememberedMax = 5;
const key = "last-searches";

export function search({ q, project, kind, days, limit }: Search): Promise<Found> {
  const changed_since = days && new Date(Date.now() - days * day).toISOString();
  const query = { q, project, kind, changed_since: changed_since || undefined, limit };
  return call<Found>("GET", "/api/search", { query });
}

/** Follows what the user types. Only the answer to the latest search counts. */
export function createSearch(asked: Accessor<Search>) {
  return createResource(() => (asked().q.trim() ? asked() : undefined), search);
}

const [remembered, setRemembered] = createSignal<string[]>(JSON.parse(localStorage.getItem(key) ?? "[]"));
export { remembered };

export function remember(q: string) {
  const others = remembered().filter((last) => last !== q);
  const next = [q, ...others].slice(0, rememberedMax);
  localStorage.setItem(key, JSON.stringify(next));
  setRemembered(next);
}

/** Returns a name in three parts: before the match, the match, and after it. */
export function split(name: string, q: string): [string, string, string] {
  // The server ignores case and accents. Each letter is compared alone, so that places stay the same.
  const plain = (text: string) =>
    Array.from(text, (letter) => letter.normalize("NFKD").replace(/\p{M}/gu, "").toLowerCase() || letter);
  const [letters, wanted] = [plain(name), plain(q.trim())];
  const at = letters.findIndex((_, start) =>
    wanted.every((letter, step) => letters[start + step] === letter),
  );
  if (at < 0 || wanted.length === 0) return [name, "", ""];
  const shown = Array.from(name);
  const end = at + wanted.length;
  return [shown.slice(0, at).join(""), shown.slice(at, end).join(""), shown.slice(end).join("")];
}
