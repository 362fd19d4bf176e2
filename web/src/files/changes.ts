// File operations. Each one shows a toast that can undo it.

import { api } from "../api/client";
import { refresh } from "../api/events";
import type { Entry } from "../api/types";
import { showToast, type Undo } from "../components/toasts";
import { coreTexts } from "../i18n";
import { applyChanges, itemProblem, type Change, type Result, type Target } from "./apply-changes";
import { joinPath, nameOf, parentOf, projectOf } from "./paths";

const texts = () => coreTexts().files.changes;
const projectMoves = () => import("../sharing/moves");

/** Returns the change that deletes an item, unless it has changes that the user has not seen. */
export function deletion({ path, change_token }: Entry | Result): Change {
  return { op: "delete", path: path!, if_change_token: change_token };
}

/** Returns a typed name, or throws if the server would take it for a path. */
export function checkName(name: string): string {
  if (/\/|^\.{0,2}$/.test(name)) throw new Error(coreTexts().problems.badName);
  return name;
}

/** Creates a folder and returns its path. */
export async function createFolderAt(project: string, folder: string, name: string): Promise<string> {
  const [created] = await applyChanges(project, [{ op: "mkdir", path: joinPath(folder, checkName(name)) }]);
  showToast(texts().created(name), () => applyChanges(project, [deletion(created!)]).then(() => {}));
  return created!.path!;
}

export async function rename(project: string, entry: Entry, name: string) {
  const to = joinPath(parentOf(entry.path), checkName(name));
  await applyChanges(project, [{ op: "rename", path: entry.path, to }]);
  showToast(texts().renamed(name), () =>
    applyChanges(project, [{ op: "rename", path: to, to: entry.path }]).then(() => {}),
  );
}

/** Deletes entries. Entries without a project of their own belong to `currentProject`. */
export async function remove(currentProject: string, entries: Entry[]) {
  const undo = await forEachProject(currentProject, entries, async (project, group) => {
    const results = await applyChanges(project, group.map(deletion));
    const ids = results.map((result) => result.deleted_id!);
    return async () => {
      const request = { params: { project }, body: { ids } };
      const { problems } = await api.post("/api/projects/{project}/trash/restore", request);
      refresh();
      if (problems[0]) throw itemProblem(problems[0]);
    };
  });
  showToast(texts().deleted(entries.length, entries[0]!.name), undo);
}

/**
 * Moves or copies entries into a folder. If a name is taken there, both files are kept. Returns false if the
 * user cancels a move that would change who can read them.
 */
export async function moveOrCopy(
  op: "rename" | "copy",
  currentProject: string,
  entries: Entry[],
  target: Target,
): Promise<boolean> {
  const isInTarget = (entry: Entry) =>
    target.project === projectOf(entry, currentProject) && parentOf(entry.path) === target.path;
  const affected = op === "copy" ? entries : entries.filter((entry) => !isInTarget(entry));
  if (affected.length === 0) return true;

  const leavesProject = (project: string) => op === "rename" && project !== target.project;
  const describeMove =
    op === "rename" && (await (await projectMoves()).confirmMove(currentProject, affected, target));
  if (describeMove === undefined) return false;

  const resultsByProject = new Map<string, Result[]>();
  const undo = await forEachProject(currentProject, affected, async (project, group) => {
    const results = await applyChanges(
      project,
      group.map((entry) => moveOrCopyChange(op, entry.path, project, target)),
    );
    resultsByProject.set(project, results);
    if (leavesProject(project)) {
      const paths = results.map((result) => result.path!);
      return async () => (await projectMoves()).undoMoves(target.project, paths);
    }

    const undoChanges = results.map((result, index): Change => {
      if (op === "copy") return deletion(result);
      return { op, path: result.path!, to: group[index]!.path, on_conflict: "keep_both" };
    });
    return () => applyChanges(target.project, undoChanges).then(() => {});
  });
  const notice = describeMove && describeMove(resultsByProject);
  const done = op === "copy" ? texts().copied(target.name) : texts().moved(target.name);
  showToast(notice ? `${done}. ${notice}` : done, undo);
  return true;
}

/** Applies `run` to the entries of each project in turn. Returns a function that undoes everything. */
async function forEachProject(
  currentProject: string,
  entries: Entry[],
  run: (project: string, entries: Entry[]) => Promise<Undo>,
): Promise<Undo> {
  const undos: Undo[] = [];
  for (const project of new Set(entries.map((entry) => projectOf(entry, currentProject)))) {
    const group = entries.filter((entry) => projectOf(entry, currentProject) === project);
    undos.push(await run(project, group));
  }
  return async () => {
    let notice: string | undefined;
    for (const undo of undos) notice = (await undo()) ?? notice;
    return notice;
  };
}

export function moveOrCopyChange(op: "rename" | "copy", path: string, from: string, target: Target): Change {
  const toProject = target.project === from ? undefined : target.project;
  return {
    op,
    path,
    to: joinPath(target.path, nameOf(path)),
    to_project: toProject,
    on_conflict: "keep_both",
  };
}
