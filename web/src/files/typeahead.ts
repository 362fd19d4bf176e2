// Type-ahead: finds an entry by a prefix of its name.

import { api } from "../api/client";
import type { Entry } from "../api/types";
import type { Folder } from "./folder";

/** Returns the index of the first entry whose name starts with `prefix`, ignoring case. */
export async function findIndexByPrefix(folder: Folder, prefix: string): Promise<number | undefined> {
  const matches = (entry?: Entry) => entry?.name.toLowerCase().startsWith(prefix.toLowerCase());
  const loaded = [...folder.pages().values()].flat();
  const { project, path, sort, order } = folder.params();
  if (loaded.length < folder.total()! && sort === "name" && !prefix.includes("/")) {
    const query = { path, order, from: prefix, limit: 1 };
    const page = await api.get("/api/projects/{project}/entries", { params: { project }, query });
    if (matches(page.items[0])) return page.offset;
  }
  const found = loaded.find(matches);
  return found && folder.indexOf(found.id);
}
