// Loads, restores and purges deleted files across all projects.

import { api } from "../api/client";
import { refresh } from "../api/events";
import type { DeletedFile, Project } from "../api/types";
import { showToast } from "../components/toasts";
import { reportSkipped, revertLastUndo, type Skipped } from "../history/result";
import { nameOf } from "../files/paths";
import { featureTexts } from "../i18n/features";

const texts = () => featureTexts().deleted.deletions;

const PAGE_SIZE = 1000;
/** Deletions by one user that are less than this far apart form a group. */
const GROUP_GAP_MS = 60_000;

/** A deleted file or folder. */
export interface Deletion extends DeletedFile {
  /** The project ID. */
  project: string;
}

/** An uninterrupted run of deletions, or of moves to other projects, by one user on one device, newest first. */
export type Group = [Deletion, ...Deletion[]];

export interface DeletionFilter {
  by?: string;
  since?: string;
}

export interface Deletions {
  groups: Group[];
  /** True if there are older deletions. */
  hasMore: boolean;
}

/** Loads the newest deletions in all projects, up to `pages` pages of 1,000 per project. */
export async function loadDeletions(
  projects: Project[],
  filter: DeletionFilter,
  pages: number,
): Promise<Deletions> {
  const lists = await Promise.all(projects.map(({ id }) => loadProject(id, filter, pages)));
  // If a project's list is truncated, drop all deletions older than its last entry, because the data for that
  // period is incomplete.
  const cutoffs = lists
    .filter(({ hasMore }) => hasMore)
    .map(({ items }) => Date.parse(items.at(-1)!.deleted_at));
  const cutoff = Math.max(...cutoffs, -Infinity);
  const all = lists.flatMap(({ items }) => items).filter((item) => Date.parse(item.deleted_at) >= cutoff);
  all.sort((a, b) => Date.parse(b.deleted_at) - Date.parse(a.deleted_at));
  return { groups: groupDeletions(all), hasMore: cutoffs.length > 0 };
}

async function loadProject(project: string, filter: DeletionFilter, pages: number) {
  const items: Deletion[] = [];
  let cursor: string | undefined;
  for (let loaded = 0; loaded < pages; loaded++) {
    const query = { ...filter, recursive: true, limit: PAGE_SIZE, cursor };
    const page = await api.get("/api/projects/{project}/trash", {
      params: { project },
      query,
    });
    items.push(...page.items.map((item) => ({ ...item, project })));
    cursor = page.next_cursor ?? undefined;
    if (!cursor) break;
  }
  return { items, hasMore: cursor !== undefined && items.length > 0 };
}

/** Groups deletions by user and time. Within a day, the largest group comes first. */
function groupDeletions(deletions: Deletion[]): Group[] {
  const groups: Group[] = [];
  const latestGroups = new Map<string, Group>();
  for (const deletion of deletions) {
    const key = JSON.stringify([deletion.by, Boolean(deletion.moved_out)]);
    const group = latestGroups.get(key);
    if (group && Date.parse(group.at(-1)!.deleted_at) - Date.parse(deletion.deleted_at) < GROUP_GAP_MS) {
      group.push(deletion);
      continue;
    }
    const next: Group = [deletion];
    latestGroups.set(key, next);
    groups.push(next);
  }
  const day = ([newest]: Group) => new Date(newest.deleted_at).setHours(0, 0, 0, 0);
  return groups.sort((a, b) => day(b) - day(a) || b.length - a.length);
}

/** Restores deleted entries. Entries whose path is now in use stay deleted. */
export async function restore(deletions: Deletion[]) {
  const restored: string[] = [];
  const problems: Skipped["problems"] = [];
  let count = 0;
  let restoredPath = "";
  for (const project of new Set(deletions.map((deletion) => deletion.project))) {
    const inProject = deletions.filter((deletion) => deletion.project === project);
    // If a path was deleted more than once, restore its latest state.
    const newest = new Map(inProject.toReversed().map(({ path, id }) => [path, id]));
    const response = await api.post("/api/projects/{project}/trash/restore", {
      params: { project },
      body: { ids: [...newest.values()] },
    });
    count += response.restored;
    restoredPath = response.paths[0] ?? restoredPath;
    problems.push(...response.problems);
    if (response.restored) restored.push(project);
  }
  refresh();
  reportSkipped(featureTexts().history.result.partlyRestored, { problems, problem_count: problems.length });
  if (count === 0) return;

  showToast(texts().restored(count, nameOf(restoredPath)), async () => {
    const skipped: Skipped = { problems: [], problem_count: 0 };
    for (const project of restored) {
      const result = await revertLastUndo(project);
      skipped.problems.push(...result.problems);
      skipped.problem_count += result.problem_count;
    }
    reportSkipped(featureTexts().history.result.partlyUndone, skipped);
  });
}

/** Deletes permanently. */
export async function purge(deletions: Deletion[]) {
  for (const { project, id } of deletions)
    await api.delete("/api/projects/{project}/trash/{id}", { params: { project, id } });
  showToast(texts().purged(deletions.length, deletions[0]!.name));
}
