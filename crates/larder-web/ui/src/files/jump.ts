// Finds an entry by the beginning of its name.

import { call, ofProject } from "../api/call";
import type { Entry, EntryPage } from "../api/types";
import type { Folder } from "./folder";

/** Returns the place of the first entry whose name begins with `start`, in any case of letters. */
export async function placeStarting(folder: Folder, start: string): Promise<number | undefined> {
  const begins = (entry?: Entry) => entry?.name.toLowerCase().startsWith(start.toLowerCase());
  const loaded = [...folder.pages().values()].flat();
  const { project, path, sort, order } = folder.address();
  if (loaded.length < folder.total()! && sort === "name" && !start.includes("/")) {
    // In the order of the server, all capitals come before small letters.
    const [small, capitals] = [start.toLowerCase(), start.toUpperCase()];
    for (const from of new Set([start, small, capitals[0] + small.slice(1), capitals])) {
      const query = { path, from, limit: 1 };
      const { items, offset, total } = await call<EntryPage>("GET", ofProject(project, "entries"), { query });
      if (begins(items[0])) return order === "asc" ? offset : total - 1 - offset;
    }
  }
  const found = loaded.find(begins);
  return found && folder.placeOf(found.id);
}
