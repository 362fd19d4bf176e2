// Restores files to their state at a point in time, with undo.

import { api, Problem } from "../api/client";
import type { Schemas } from "../api/types";
import { refresh } from "../api/events";
import { applyChanges } from "../files/apply-changes";
import { deletion } from "../files/changes";
import { joinPath, parentOf } from "../files/paths";
import { showHint, showToast, undoLast } from "../components/toasts";
import { featureTexts } from "../i18n/features";
import { me } from "../session/session";
import { lookUpCurrent } from "./compare";
import { SkippedList, Summary, openResult, reasonFor, reportSkipped, type Skipped } from "./result";

const texts = () => featureTexts().history.restore;

/** The highest number to try when looking for a free name for a copy. */
const MAX_COPY_SUFFIX = 99;

/** Restores `paths`, which are at or under `folder`, to their state at `at`, and reports the server's result. */
export async function restore(project: string, folder: string, paths: string[], at: string) {
  const params = { project };
  const results: Schemas["RestoredFile"][] = [];
  const skipped: Skipped = { problems: [], problem_count: 0 };
  let [restored, reverted] = [0, 0];
  try {
    for (const path of paths) {
      const result = await api
        .post("/api/projects/{project}/versions/restore", { params, body: { path, at } })
        .catch((error) => skip(skipped, path, error));
      if (!result) continue;
      results.push(result);
      restored += result.restored;
      reverted += result.reverted;
      skipped.problems.push(...result.problems);
      skipped.problem_count += result.problem_count;
    }
  } finally {
    refresh();
  }

  async function undo() {
    const [since, until] = [results[0]!.started_at, results.at(-1)!.finished_at];
    // The empty device name excludes what the user’s devices have changed meanwhile.
    const path = paths.length === 1 ? paths[0] : folder;
    const body = { by: me()!.user, device: "", since, until, path };
    const result = await api.post("/api/projects/{project}/undo", { params, body }).finally(refresh);
    reportSkipped(featureTexts().history.result.partlyUndone, result);
  }

  const hasChanges = restored + reverted > 0;
  const summary = texts().restored(restored, reverted);
  showToast(hasChanges ? summary : texts().same, hasChanges ? undo : undefined);
  if (skipped.problem_count === 0) return;
  // A dialog replaces the toast, because the list must not disappear by itself.
  showHint(undefined);
  const content = () => (
    <>
      <Summary>{summary}</Summary>
      <SkippedList skipped={skipped} />
    </>
  );
  openResult(
    featureTexts().history.result.partlyRestored,
    content,
    hasChanges ? async () => undoLast() : undefined,
  );
}

/** Records `error` as the reason to skip `path`. Throws it if it would affect the other paths too. */
function skip(skipped: Skipped, path: string, error: unknown): undefined {
  if (!(error instanceof Problem && reasonFor(error.code))) throw error;
  skipped.problems.push({ path, code: error.code, message: error.message });
  skipped.problem_count += 1;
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
  const [created] = await lookUpCurrent(project, [to]);
  showToast(texts().copied(name), async () => {
    if (created) await applyChanges(project, [deletion(created)]);
  });
  return to;
}
