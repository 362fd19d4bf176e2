// Reorders lists that are loaded in full, the way the server orders a folder.

import type { Entry } from "../api/types";
import type { FolderParams } from "./folder";

/** Sorts entries that are given in name order. Folders come first in both directions. */
export function sortEntries<Item extends Entry>(byName: Item[], { sort, order }: FolderParams): Item[] {
  const value = (entry: Entry) => (sort === "size" ? entry.size : Date.parse(entry.modified_at));
  const rank = (entry: Entry) => (entry.type === "folder" ? 0 : 1);
  const sorted = [...byName];
  if (sort !== "name") sorted.sort((a, b) => value(a) - value(b));
  if (order === "desc") sorted.reverse();
  return sorted.sort((a, b) => rank(a) - rank(b));
}
