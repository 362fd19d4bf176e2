// Finds the files before and after the open one, in the folder's sort order.

import { createEffect, createMemo, createSignal, type Accessor } from "solid-js";
import { Problem, api } from "../api/client";
import type { Entry } from "../api/types";
import type { Folder } from "../files/folder";
import { dateOf } from "../files/kinds";
import { joinPath, nameOf, parentOf } from "../files/paths";
import { attempt } from "../components/toasts";
import { locateMonths } from "../photos/months";
import { viewerName } from "./open-file";

/** The number of files that the filmstrip shows on each side. */
const FILMSTRIP_RADIUS = 12;

/** Locates the named file in `folder`, even if that part of the list has not been loaded. */
export function createFileNavigation(folder: Folder, name: Accessor<string>) {
  const index = createMemo(() => {
    const found = [...folder.pages().values()].flat().find((item) => viewerName(item) === name());
    return found && folder.indexOf(found.id);
  });
  /** Where the file was last seen, which leads to its neighbors if someone deletes the file. */
  const lastSeen = createMemo<{ name: string; index: number } | undefined>((before) => {
    if (index() !== undefined) return { name: name(), index: index()! };
    return before?.name === name() ? before : undefined;
  });
  const [standalone, setStandalone] = createSignal<Entry>();
  // A reload creates new objects for the same files, which must not interrupt a video.
  const identity = (entry?: Entry) => [entry?.id, entry?.path, entry?.version, entry?.locked_by].join();
  const file = createMemo<Entry | undefined>(
    // Keep a file that moves out of the loaded range, because the user may be editing it.
    (last) =>
      index() === undefined
        ? [standalone(), last].find((one) => one && viewerName(one) === name())
        : folder.row(index()!),
    undefined,
    { equals: (a, b) => identity(a) === identity(b) },
  );

  createEffect(() => {
    const wanted = name();
    if (folder.total() !== undefined && index() === undefined) attempt(() => find(wanted));
  });
  createEffect(() => {
    const at = index();
    if (at !== undefined)
      folder.setVisibleRange(Math.max(0, at - FILMSTRIP_RADIUS), Math.min(at + FILMSTRIP_RADIUS, last()));
  });

  const last = () => (folder.total() ?? 1) - 1;

  /** Loads a file that is far down the list, and its neighbors. */
  async function find(wanted: string) {
    const { project, path, sort, order, at } = folder.params();
    const [ownProject, ...names] = wanted.split("/");
    const fullPath = project ? joinPath(path, wanted) : names.join("/");
    const query = { path: parentOf(fullPath), order, at, from: nameOf(fullPath), limit: 1 };
    const params = { project: project || ownProject! };
    const {
      items: [entry],
      offset,
    } = await api.get("/api/projects/{project}/entries", { params, query });
    if (entry?.path !== fullPath) throw Problem.from(404, { code: "not-found" });
    setStandalone(project ? entry : { ...entry, project: ownProject });
    if (project && sort === "name") folder.setVisibleRange(offset, offset);

    // In a gallery, load the file's month until the file turns up.
    const months = locateMonths(folder.months?.() ?? [], last() + 1);
    const span = months.find(({ month }) => dateOf(entry).startsWith(month));
    if (span && index() === undefined) folder.setVisibleRange(span.first, span.first + span.count - 1);
  }

  /** The loaded files around the open one. */
  const filmstrip = createMemo(() => {
    const middle = index();
    if (middle === undefined) return [];
    const indexes = Array.from(
      { length: 2 * FILMSTRIP_RADIUS + 1 },
      (_, at) => middle - FILMSTRIP_RADIUS + at,
    );
    return indexes.flatMap((at) => folder.row(at) ?? []).filter((entry) => entry.type !== "folder");
  });

  return {
    index,
    file,
    /** Returns the next file in a direction, or `undefined` at the end. */
    async next(step: 1 | -1): Promise<Entry | undefined> {
      const seen = lastSeen();
      if (!seen) return undefined;

      // If the file is gone, the following file has taken its index.
      const first = index() === undefined && step === 1 ? seen.index : seen.index + step;
      for (let at = first; at >= 0 && at <= last(); at += step) {
        const entry = folder.row(at) ?? (await folder.getRange(at, at))[0];
        if (entry && entry.type !== "folder") return entry;
      }
      return undefined;
    },
    filmstrip,
  };
}
