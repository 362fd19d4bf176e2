// Compares a folder's past state with the present.

import { api } from "../api/client";
import type { Entry } from "../api/types";

/** The maximum number of entries per request. */
const PAGE_SIZE = 1000;
/** The first page is short, so that the first rows appear quickly. */
const FIRST_PAGE_SIZE = 100;

export interface Comparison {
  then: Entry;
  /** The entry that is at the same path now. */
  now: Entry | null;
}

/** Returns the entries that are currently at these paths. */
export async function lookUpCurrent(project: string, paths: string[]): Promise<(Entry | null)[]> {
  const found: (Entry | null)[] = [];
  for (let start = 0; start < paths.length; start += PAGE_SIZE) {
    const body = { paths: paths.slice(start, start + PAGE_SIZE) };
    const response = await api.post("/api/projects/{project}/entries/lookup", { params: { project }, body });
    found.push(...response.items);
  }
  return found;
}

/** Yields a folder's entries at a point in time, page by page, each paired with its current state. */
export async function* compareWithPresent(
  project: string,
  path: string,
  at: string,
): AsyncGenerator<Comparison[]> {
  let cursor: string | undefined;
  do {
    const query = { path, at, cursor, limit: cursor ? PAGE_SIZE : FIRST_PAGE_SIZE };
    const page = await api.get("/api/projects/{project}/entries", {
      params: { project },
      query,
    });
    const paths = page.items.map((entry) => entry.path);
    const now = await lookUpCurrent(project, paths);
    yield page.items.map((then, index) => ({ then, now: now[index]! }));
    cursor = page.next_cursor ?? undefined;
  } while (cursor);
}

/** Returns true for a file whose content has changed since. */
export function isChanged({ then, now }: Comparison): boolean {
  if (!now || then.type === "folder" || now.type === "folder") return false;
  if (then.hash && now.hash) return then.hash !== now.hash;
  return then.size !== now.size || then.modified_at !== now.modified_at;
}

export interface Deletions {
  /** The deleted paths. */
  paths: string[];
  /** True if the list is truncated. */
  hasMore: boolean;
}

/** Returns the entries under a folder that existed at `at` and have been deleted since. */
export async function deletedSince(project: string, path: string, at: string): Promise<Deletions> {
  const query = { path, recursive: true, since: at, limit: PAGE_SIZE };
  const page = await api.get("/api/projects/{project}/trash", { params: { project }, query });
  const old = page.items.filter((item) => Date.parse(item.modified_at) <= Date.parse(at));
  return { paths: old.map((item) => item.path), hasMore: page.next_cursor !== null };
}
