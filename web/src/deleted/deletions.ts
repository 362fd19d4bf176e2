// What was deleted in all projects, and the ways back.

import { call, ofProject } from "../api/call";
import { refresh } from "../api/events";
import type { DeletedFile, Page, Project } from "../api/types";
import { number } from "../format";
import { report } from "../parts/messages";
import { words } from "../words";

const texts = words({
  en: {
    restored: (n: number, name: string) => (n === 1 ? `Restored “${name}”` : `Restored ${number(n)} items`),
    problems: (n: number, what: string) => ` ${number(n)} stay deleted: ${what}.`,
    purged: (n: number, name: string) =>
      n === 1 ? `“${name}” is deleted for good` : `${number(n)} items are deleted for good`,
  },
  de: {
    restored: (n, name) =>
      n === 1 ? `„${name}“ wiederhergestellt` : `${number(n)} Elemente wiederhergestellt`,
    problems: (n, what) => ` ${number(n)} bleiben gelöscht: ${what}.`,
    purged: (n, name) =>
      n === 1 ? `„${name}“ ist endgültig gelöscht` : `${number(n)} Elemente sind endgültig gelöscht`,
  },
});

const pageLength = 1000;
/** Deletions by one user that follow one another faster than this, in milliseconds, belong together. */
const pauseMin = 60_000;

/** A deleted file or folder. */
export interface Deletion extends DeletedFile {
  /** The id of its project. */
  project: string;
}

/** What one user deleted on one device without a pause, newest first. */
export type Group = [Deletion, ...Deletion[]];

export interface DeletionFilter {
  by?: string;
  since?: string;
}

export interface Deletions {
  groups: Group[];
  /** True if there are earlier ones. */
  isPart: boolean;
}

/** Loads the newest deletions of all projects: up to 1,000 in each for each of `pages`. */
export async function loadDeletions(
  projects: Project[],
  filter: DeletionFilter,
  pages: number,
): Promise<Deletions> {
  const lists = await Promise.all(projects.map(({ id }) => loadProject(id, filter, pages)));
  // Before the last one of a list that is cut, others are missing.
  const ends = lists.filter(({ isPart }) => isPart).map(({ items }) => Date.parse(items.at(-1)!.deleted_at));
  const end = Math.max(...ends, -Infinity);
  const all = lists.flatMap(({ items }) => items).filter((item) => Date.parse(item.deleted_at) >= end);
  all.sort((one, other) => Date.parse(other.deleted_at) - Date.parse(one.deleted_at));
  return { groups: grouped(all), isPart: ends.length > 0 };
}

async function loadProject(project: string, filter: DeletionFilter, pages: number) {
  const items: Deletion[] = [];
  let cursor: string | undefined;
  for (let loaded = 0; loaded < pages; loaded++) {
    const query = { ...filter, recursive: true, limit: pageLength, cursor };
    const page: Page<DeletedFile> = await call("GET", ofProject(project, "trash"), { query });
    items.push(...page.items.map((item) => ({ ...item, project })));
    cursor = page.next_cursor ?? undefined;
    if (!cursor) break;
  }
  return { items, isPart: cursor !== undefined && items.length > 0 };
}

/** Groups deletions by who made them and when. The largest group of a day comes first. */
function grouped(deletions: Deletion[]): Group[] {
  const groups: Group[] = [];
  const last = new Map<string, Group>();
  for (const deletion of deletions) {
    const who = JSON.stringify(deletion.by);
    const group = last.get(who);
    if (group && Date.parse(group.at(-1)!.deleted_at) - Date.parse(deletion.deleted_at) < pauseMin) {
      group.push(deletion);
      continue;
    }
    const next: Group = [deletion];
    last.set(who, next);
    groups.push(next);
  }
  const day = ([newest]: Group) => new Date(newest.deleted_at).setHours(0, 0, 0, 0);
  return groups.sort((one, other) => day(other) - day(one) || other.length - one.length);
}

/** Restores deletions. Those whose path is taken stay deleted. */
export async function restore(deletions: Deletion[]) {
  const restored: string[] = [];
  const problems: { path: string; what: string }[] = [];
  let count = 0;
  for (const project of new Set(deletions.map((deletion) => deletion.project))) {
    const own = deletions.filter((deletion) => deletion.project === project);
    // Of a path that was deleted more than once, the last state comes back.
    const newest = new Map(own.toReversed().map(({ path, id }) => [path, id]));
    const answer = await call<{ restored: number; problems: typeof problems }>(
      "POST",
      ofProject(project, "trash", "restore"),
      { body: { ids: [...newest.values()] } },
    );
    count += answer.restored;
    problems.push(...answer.problems);
    if (answer.restored) restored.push(project);
  }
  refresh();
  const left = problems.length ? texts().problems(problems.length, problems[0]!.what) : "";
  report(texts().restored(count, deletions[0]!.name) + left, async () => {
    for (const project of restored) await call("DELETE", ofProject(project, "trash", "restore"));
    refresh();
  });
}

/** Deletes for good. */
export async function purge(deletions: Deletion[]) {
  for (const { project, id } of deletions) await call("DELETE", ofProject(project, "trash", id));
  report(texts().purged(deletions.length, deletions[0]!.name));
}
