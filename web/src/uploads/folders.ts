// Tracks the folders of an upload by ID. A folder can move while its files are waiting, and a request that names
// it by path would recreate it at the old place, where the wrong people may see the files.

import { Problem, api } from "../api/client";
import { refresh } from "../api/events";
import type { Entry } from "../api/types";
import { itemProblem, type Target } from "../files/apply-changes";
import { joinPath, nameOf, parentOf } from "../files/paths";
import { coreTexts } from "../i18n";

/** A lookup takes 1,000 paths and IDs, and each path can need the ID of another folder. */
const MAX_LOOKUP_PATHS = 500;

/** The ID and the last seen path of each folder, by its path in the batch. */
export type KnownFolders = Map<string, { id: string; path: string }>;

/** The entry at a path, `null` if the path is free, or the reason why its folder cannot be used. */
export type Found = Entry | null | Problem;

/** Takes paths as they were when the batch started. Each function makes a single attempt, and can be repeated. */
export interface Folders {
  known: KnownFolders;
  /** Returns what is at each path. Creates the folders that the batch has not used yet, if they are missing. */
  lookup: (paths: string[]) => Promise<Found[]>;
  /** Creates empty folders. */
  create: (paths: string[]) => Promise<void>;
}

const folderGone = () => new Problem(404, "not-found", coreTexts().uploads.folderGone);
const depthOf = (path: string) => path.split("/").length;

export function trackFolders(target: Target, known: KnownFolders): Folders {
  const params = { project: target.project };
  /** The folder that has to exist already. */
  const top = target.createsFolder ? "" : target.path;

  async function request(paths: string[], ids: string[] = []) {
    const body = { paths, ids };
    return (await api.post("/api/projects/{project}/entries/lookup", { params, body })).items;
  }

  function remember(path: string, found: Found | undefined) {
    if (found instanceof Problem || found?.type !== "folder" || known.has(path)) return;
    known.set(path, { id: found.id, path: found.path });
  }

  /** Splits a path into the nearest known folder above it, and the rest. */
  function split(path: string) {
    let above = parentOf(path);
    while (above !== top && !known.has(above)) above = parentOf(above);
    return { folder: known.get(above)!, rest: above ? path.slice(above.length + 1) : path };
  }

  /** Looks up paths at the current places of their folders. */
  async function find(paths: string[]): Promise<Found[]> {
    const parts = paths.map(split);
    const ids = [...new Set(parts.map(({ folder }) => folder.id))];
    const wanted = parts.map(({ folder, rest }) => joinPath(folder.path, rest));
    const items = await request(wanted, ids);

    const places = new Map(ids.map((id, index) => [id, items[paths.length + index]?.path]));
    for (const { folder } of parts) folder.path = places.get(folder.id) ?? folder.path;
    const hasMoved = parts.some(({ folder, rest }, index) => joinPath(folder.path, rest) !== wanted[index]);
    if (hasMoved) return find(paths);

    return parts.map(({ folder }, index) =>
      places.get(folder.id) === undefined ? folderGone() : items[index]!,
    );
  }

  /** Learns the IDs of folders and of their parents, and creates the missing ones. Returns those that failed. */
  async function prepare(folders: string[]): Promise<Map<string, Problem>> {
    if (!known.has(top)) remember(top, (await request([top]))[0]);
    if (!known.has(top)) return new Map(folders.map((folder) => [folder, folderGone()]));

    const unknown = new Set<string>();
    for (let folder of folders) {
      for (; !known.has(folder); folder = parentOf(folder)) unknown.add(folder);
    }

    for (const paths of slices([...unknown])) {
      const found = await find(paths);
      paths.forEach((path, index) => remember(path, found[index]));
    }

    // A folder needs the ID of its parent, so each level takes a request.
    const failed = new Map<string, Problem>();
    const missing = [...unknown].filter((path) => !known.has(path));
    for (const depth of [...new Set(missing.map(depthOf))].sort((a, b) => a - b)) {
      const level: string[] = [];
      for (const path of missing.filter((path) => depthOf(path) === depth)) {
        const problem = failed.get(parentOf(path));
        if (problem) failed.set(path, problem);
        else level.push(path);
      }
      for (const paths of slices(level)) await makeFolders(paths, failed);
    }
    return failed;
  }

  async function makeFolders(paths: string[], failed: Map<string, Problem>) {
    const deltas = paths.map((path) => ({
      op: "mkdir" as const,
      parent_id: known.get(parentOf(path))!.id,
      path: nameOf(path),
      on_conflict: "replace" as const,
    }));
    const { results } = await api.post("/api/projects/{project}/changes", { params, body: { deltas } });
    refresh();

    for (const [index, { id, path, problem }] of results.entries()) {
      if (!problem) known.set(paths[index]!, { id: id!, path: path! });
      else failed.set(paths[index]!, problem.code === "not-found" ? folderGone() : itemProblem(problem));
    }
  }

  return {
    known,
    async lookup(paths) {
      const failed = await prepare(paths.map(parentOf));
      const found = new Map<string, Found>();
      for (const some of slices(paths.filter((path) => !failed.has(parentOf(path))))) {
        const items = await find(some);
        some.forEach((path, index) => found.set(path, items[index]!));
      }
      return paths.map((path) => failed.get(parentOf(path)) ?? found.get(path)!);
    },
    async create(paths) {
      const [problem] = (await prepare(paths)).values();
      if (problem) throw problem;
    },
  };
}

function* slices(paths: string[]) {
  for (let start = 0; start < paths.length; start += MAX_LOOKUP_PATHS)
    yield paths.slice(start, start + MAX_LOOKUP_PATHS);
}
