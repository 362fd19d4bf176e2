// Restores files to their state at a point in time, with undo.

import { api } from "../api/client";
import type { Schemas } from "../api/types";
import { refresh } from "../api/events";
import { applyChanges } from "../files/changes";
import { joinPath, parentOf } from "../files/paths";
import { showToast } from "../components/toasts";
import { featureTexts } from "../i18n";
import { compareWithPresent, lookUpCurrent, isChanged, type Comparison } from "./compare";

const texts = () => featureTexts().history.restore;

/** The highest number to try when looking for a free name for a copy. */
const MAX_COPY_SUFFIX = 99;

/** What a restore would do. */
export interface RestorePlan {
  /** The number of missing files that would be recreated. */
  restoredCount: number;
  /** The paths of files that would revert to earlier content. */
  changed: string[];
  /** The paths that no longer exist, excluding those inside a missing folder. */
  missing: string[];
}

/** Works out what restoring these entries and their descendants would do. */
export async function planRestore(project: string, at: string, entries: Comparison[]): Promise<RestorePlan> {
  const plan: RestorePlan = { restoredCount: 0, changed: [], missing: [] };
  async function visit(item: Comparison, isParentMissing: boolean) {
    if (!item.now && !isParentMissing) plan.missing.push(item.then.path);
    if (isChanged(item)) plan.changed.push(item.then.path);
    if (item.then.type !== "folder") plan.restoredCount += item.now ? 0 : 1;
    else
      for await (const page of compareWithPresent(project, item.then.path, at))
        for (const child of page) await visit(child, !item.now);
  }
  for (const entry of entries) await visit(entry, false);
  return plan;
}

/**
 * Restores `paths` to their state at `at`. If any fail, throws the first error after restoring the others.
 */
export async function restore(project: string, at: string, paths: string[], plan: RestorePlan) {
  if (plan.missing.length + plan.changed.length === 0) return showToast(texts().same);
  const restoreVersion = (body: Schemas["VersionToRestore"]) =>
    api.post("/api/projects/{project}/versions/restore", { params: { project }, body });
  const problems: unknown[] = [];
  for (const path of paths) await restoreVersion({ path, at }).catch((error) => problems.push(error));
  refresh();
  if (problems.length > 0) throw problems[0];
  showToast(texts().restored(plan.restoredCount, plan.changed.length), async () => {
    // To undo, restore each file's most recent earlier version, which is its state before the restore.
    for (const path of plan.changed) await restoreVersion({ path });
    // Entries that have been moved elsewhere stay there.
    const recreated = (await lookUpCurrent(project, plan.missing)).filter((entry) => entry !== null);
    await applyChanges(
      project,
      recreated.map(({ path }) => ({ op: "delete", path })),
    );
  });
}

/** Copies a folder's state at `at` into a new sibling folder, and returns the new folder's path. */
export async function copySnapshot(
  project: string,
  folder: string,
  name: string,
  at: string,
  entries: string[],
) {
  const names = Array.from({ length: MAX_COPY_SUFFIX }, (_, index) =>
    index ? `${name} (${index + 1})` : name,
  );
  const paths = names.map((name) => joinPath(parentOf(folder), name));
  const taken = await lookUpCurrent(project, paths);
  const to = paths[taken.indexOf(null)]!;
  const copy = (path: string, to: string) =>
    api.post("/api/projects/{project}/versions/restore", { params: { project }, body: { path, at, to } });
  if (folder) await copy(folder, to);
  else {
    // A project's root folder has no versions, so copy its entries one by one.
    await applyChanges(project, [{ op: "mkdir", path: to }]);
    for (const path of entries) await copy(path, joinPath(to, path));
  }
  refresh();
  showToast(
    texts().copied(name),
    async () => void (await applyChanges(project, [{ op: "delete", path: to }])),
  );
  return to;
}
