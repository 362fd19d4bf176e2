// The files before and after the open one, in the order of the folder.

import { createEffect, createMemo, createSignal, type Accessor } from "solid-js";
import { call, ofProject } from "../api/call";
import type { Entry, EntryPage } from "../api/types";
import type { Folder } from "../files/folder";
import { inFolder } from "../files/paths";
import { attempt } from "../parts/messages";

/** How many files the film strip shows on each side. */
const stripLength = 12;

/** Finds the file with this name in `folder`, also if that part of the list was not looked at yet. */
export function createNeighbours(folder: Folder, name: Accessor<string>) {
  const place = createMemo(() => {
    const found = [...folder.pages().values()].flat().find((item) => item.name === name());
    return found && folder.placeOf(found.id);
  });
  const [alone, setAlone] = createSignal<Entry>();
  // A list that is loaded again has the same files in other objects, which must not interrupt a film.
  const state = (entry?: Entry) => [entry?.id, entry?.path, entry?.version, entry?.locked_by].join();
  const file = createMemo<Entry | undefined>(
    // A file that moves out of the loaded part stays, because the user may be typing in it.
    (last) =>
      place() === undefined ? [alone(), last].find((one) => one?.name === name()) : folder.row(place()!),
    undefined,
    { equals: (one, other) => state(one) === state(other) },
  );

  createEffect(() => {
    const wanted = name();
    if (folder.total() !== undefined && place() === undefined) attempt(() => find(wanted));
  });
  createEffect(() => {
    const at = place();
    if (at !== undefined) folder.look(Math.max(0, at - stripLength), Math.min(at + stripLength, last()));
  });

  const last = () => (folder.total() ?? 1) - 1;

  /** Loads a file that is far down in the list, and what is around it. */
  async function find(wanted: string) {
    const { project, path, sort, order, at } = folder.address();
    const steps = inFolder(path, wanted).split("/");
    setAlone(await call<Entry>("GET", ofProject(project, "files", ...steps), { query: { meta: true, at } }));
    if (sort !== "name") return;
    const query = { path, sort, order, at, from: wanted, limit: 1 };
    const { offset } = await call<EntryPage>("GET", ofProject(project, "entries"), { query });
    folder.look(offset, offset);
  }

  return {
    place,
    file,
    /** Returns the next file in a direction, or `undefined` at the end. */
    async next(step: 1 | -1): Promise<Entry | undefined> {
      if (place() === undefined) return undefined;
      for (let at = place()! + step; at >= 0 && at <= last(); at += step) {
        const entry = folder.row(at) ?? (await folder.between(at, at))[0];
        if (entry && entry.type !== "folder") return entry;
      }
      return undefined;
    },
    /** The files around the open one, as far as they are loaded. */
    strip: createMemo(() => {
      const middle = place();
      if (middle === undefined) return [];
      const places = Array.from({ length: 2 * stripLength + 1 }, (_, at) => middle - stripLength + at);
      return places.flatMap((at) => folder.row(at) ?? []).filter((entry) => entry.type !== "folder");
    }),
  };
}
