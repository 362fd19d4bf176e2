// Searches all projects by name, and stores recent searches in this browser.

import { createResource, type Accessor } from "solid-js";
import { api } from "../api/client";
import type { PlacedEntry } from "../api/types";

export type KindFilter = "image" | "document" | "folder";

export interface SearchQuery {
  q: string;
  project?: string;
  kind?: KindFilter;
  /** Matches only entries changed within this many days. */
  days?: number;
  limit?: number;
}

export interface SearchResults {
  items: PlacedEntry[];
  /** `null` if there are too many to count. */
  total?: number | null;
}

const DAY_MS = 24 * 3600 * 1000;
const MAX_RECENT_SEARCHES = 5;
const STORAGE_KEY = "last-searches";

export function search({ q, project, kind, days, limit }: SearchQuery): Promise<SearchResults> {
  const changed_since = days && new Date(Date.now() - days * DAY_MS).toISOString();
  const query = { q, project, kind, changed_since: changed_since || undefined, limit };
  return api.get("/api/search", { query });
}

/** Searches as the user types. Only the response to the latest query is used. */
export function createSearch(query: Accessor<SearchQuery>) {
  return createResource(() => (query().q.trim() ? query() : undefined), search);
}

/** Returns the recent searches, newest first. */
export function recentSearches(): string[] {
  return JSON.parse(localStorage.getItem(STORAGE_KEY) ?? "[]");
}

export function rememberSearch(q: string) {
  const others = recentSearches().filter((last) => last !== q);
  const next = [q, ...others].slice(0, MAX_RECENT_SEARCHES);
  localStorage.setItem(STORAGE_KEY, JSON.stringify(next));
}

/** Splits a name into parts, of which the second, the fourth and so on match a word of the query. */
export function splitAtMatches(name: string, q: string): string[] {
  // The server ignores case and accents. Normalize each character separately, so that the indexes still line
  // up.
  const fold = (text: string) =>
    Array.from(text, (letter) => letter.normalize("NFKD").replace(/\p{M}/gu, "").toLowerCase() || letter);
  const letters = fold(name);
  const isMatch = letters.map(() => false);
  for (const word of q.split(/\s+/).map(fold)) {
    const at = letters.findIndex((_, start) =>
      word.every((letter, step) => letters[start + step] === letter),
    );
    if (at >= 0) isMatch.fill(true, at, at + word.length);
  }
  const parts = [""];
  for (const [index, letter] of Array.from(name).entries()) {
    if (isMatch[index] !== (isMatch[index - 1] ?? false)) parts.push("");
    parts[parts.length - 1] += letter;
  }
  return parts;
}
