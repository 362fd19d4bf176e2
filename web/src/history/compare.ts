// Compares a folder of the past with the present.

import { call, ofProject } from "../api/call";
import type { DeletedFile, Entry, Page } from "../api/types";

/** The most entries in a request. */
const pageLength = 1000;
/** The first page is short, so that the first rows come soon. */
const firstLength = 100;

export interface Compared {
  then: Entry;
  /** What has the path now. */
  now: Entry | null;
}

/** Returns what has these paths now. */
export async function findNow(project: string, paths: string[]): Promise<(Entry | null)[]> {
  const found: (Entry | null)[] = [];
  for (let at = 0; at < paths.length; at += pageLength) {
    const body = { paths: paths.slice(at, at + pageLength) };
    const answer = await call<{ items: typeof found }>("POST", ofProject(project, "entries", "lookup"), {
      body,
    });
    found.push(...answer.items);
  }
  return found;
}

/** Returns the entries that a folder had at a time, page by page. */
export async function* compare(project: string, path: string, at: string): AsyncGenerator<Compared[]> {
  let cursor: string | undefined;
  do {
    const query = { path, at, cursor, limit: cursor ? pageLength : firstLength };
    const page: Page<Entry> = await call("GET", ofProject(project, "entries"), { query });
    const paths = page.items.map((entry) => entry.path);
    const now = await findNow(project, paths);
    yield page.items.map((then, place) => ({ then, now: now[place]! }));
    cursor = page.next_cursor ?? undefined;
  } while (cursor);
}

/** True for a file that has another content now. */
export function isChanged({ then, now }: Compared): boolean {
  if (!now || then.type === "folder" || now.type === "folder") return false;
  if (then.hash && now.hash) return then.hash !== now.hash;
  return then.size !== now.size || then.modified_at !== now.modified_at;
}

export interface Deletions {
  /** The paths of what was deleted. */
  paths: string[];
  /** True if there are more. */
  isPart: boolean;
}

/** Returns what was deleted below a folder since a time, and existed then. */
export async function deletedSince(project: string, path: string, at: string): Promise<Deletions> {
  const query = { path, recursive: true, since: at, limit: pageLength };
  const page = await call<Page<DeletedFile>>("GET", ofProject(project, "trash"), { query });
  const old = page.items.filter((item) => Date.parse(item.modified_at) <= Date.parse(at));
  return { paths: old.map((item) => item.path), isPart: page.next_cursor !== null };
}
