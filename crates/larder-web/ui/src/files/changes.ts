// Changes files, and says how to take each change back.

import { call, ofProject, Problem } from "../api/call";
import { refresh } from "../api/events";
import type { Entry } from "../api/types";
import { report } from "../parts/messages";
import { words } from "../words";
import { inFolder, nameOf, parentOf, projectOf } from "./paths";

const texts = words({
  en: {
    deleted: (n: number, name: string) => (n === 1 ? `Deleted “${name}”` : `Deleted ${n} items`),
    moved: (folder: string) => `Moved to “${folder}”`,
    copied: (folder: string) => `Copied to “${folder}”`,
    renamed: (name: string) => `Renamed to “${name}”`,
    made: (name: string) => `Made “${name}”`,
  },
  de: {
    deleted: (n, name) => (n === 1 ? `„${name}“ gelöscht` : `${n} Elemente gelöscht`),
    moved: (folder) => `Nach „${folder}“ verschoben`,
    copied: (folder) => `Nach „${folder}“ kopiert`,
    renamed: (name) => `In „${name}“ umbenannt`,
    made: (name) => `„${name}“ angelegt`,
  },
});

/** The most changes in a request. */
const changesMax = 1000;

/** A folder, perhaps of another project. */
export interface Target {
  project: string;
  path: string;
  /** What people call it. */
  name: string;
}

export interface Change {
  op: "add" | "mkdir" | "rename" | "copy" | "delete";
  path: string;
  /** For `add`, in base64. */
  content?: string;
  to?: string;
  to_project?: string;
  on_conflict?: "fail" | "keep_both" | "replace";
  /** True to make the folders above it, too. */
  parents?: boolean;
}

interface Result {
  /** Where the file is now. */
  path: string | null;
  /** Names a deletion, to take it back. */
  deleted_id: string | null;
  problem: { kind: string; what: string } | null;
}

/** Makes a folder, and returns its path. */
export async function makeFolder(project: string, folder: string, name: string): Promise<string> {
  const [made] = await change(project, [{ op: "mkdir", path: inFolder(folder, name) }]);
  report(texts().made(name), () => change(project, [{ op: "delete", path: made!.path! }]).then(() => {}));
  return made!.path!;
}

export async function rename(project: string, entry: Entry, name: string) {
  const to = inFolder(parentOf(entry.path), name);
  await change(project, [{ op: "rename", path: entry.path, to }]);
  report(texts().renamed(name), () =>
    change(project, [{ op: "rename", path: to, to: entry.path }]).then(() => {}),
  );
}

/** Deletes entries of the project that the page shows, or of their own ones. */
export async function remove(shown: string, entries: Entry[]) {
  const undo = await inEach(shown, entries, async (project, own) => {
    const results = await change(
      project,
      own.map(({ path }) => ({ op: "delete", path })),
    );
    const ids = results.map((result) => result.deleted_id!);
    return async () => {
      await call("POST", ofProject(project, "trash", "restore"), { body: { ids } });
      refresh();
    };
  });
  report(texts().deleted(entries.length, entries[0]!.name), undo);
}

/** Moves or copies files into a folder. Files that have the same name there stay beside them. */
export async function place(op: "rename" | "copy", shown: string, entries: Entry[], target: Target) {
  const isThere = (entry: Entry) =>
    target.project === projectOf(entry, shown) && parentOf(entry.path) === target.path;
  const placed = op === "copy" ? entries : entries.filter((entry) => !isThere(entry));
  if (placed.length === 0) return;
  const undo = await inEach(shown, placed, async (project, own) => {
    const results = await change(
      project,
      own.map((entry) => placing(op, entry.path, project, target)),
    );
    const back = results.map(({ path }, at): Change => {
      if (op === "copy") return { op: "delete", path: path! };
      const home = { project, path: parentOf(own[at]!.path), name: "" };
      return placing("rename", path!, target.project, home, own[at]!.path);
    });
    return () => change(target.project, back);
  });
  report(op === "copy" ? texts().copied(target.name) : texts().moved(target.name), undo);
}

type Undo = () => Promise<unknown>;

/** Changes entries in one project after the other. Returns what takes all of it back. */
async function inEach(
  shown: string,
  entries: Entry[],
  run: (project: string, entries: Entry[]) => Promise<Undo>,
): Promise<() => Promise<void>> {
  const undos: Undo[] = [];
  for (const project of new Set(entries.map((entry) => projectOf(entry, shown)))) {
    const own = entries.filter((entry) => projectOf(entry, shown) === project);
    undos.push(await run(project, own));
  }
  return async () => {
    for (const undo of undos) await undo();
  };
}

function placing(op: "rename" | "copy", path: string, from: string, target: Target, to?: string): Change {
  const other = target.project === from ? undefined : target.project;
  return {
    op,
    path,
    to: to ?? inFolder(target.path, nameOf(path)),
    to_project: other,
    on_conflict: "keep_both",
  };
}

/** Makes changes in order. Throws the first problem after all others were made. */
export async function change(project: string, deltas: Change[]): Promise<Result[]> {
  const results: Result[] = [];
  for (let at = 0; at < deltas.length; at += changesMax) {
    const body = { deltas: deltas.slice(at, at + changesMax) };
    results.push(
      ...(await call<{ results: Result[] }>("POST", ofProject(project, "changes"), { body })).results,
    );
  }
  refresh();
  const refused = results.find((result) => result.problem)?.problem;
  if (refused) throw new Problem(409, refused.kind, refused.what);
  return results;
}
