// Natural sort order: folders first, `a` next to `A`, and 2 before 10. The server sorts by bytes, which lets
// it start anywhere among a million names, so only small folders are sorted this way.

import type { Entry } from "../api/types";

/** The largest folder that is loaded in full. */
export const MAX_NATURAL_SORT_ENTRIES = 500;

const { compare } = new Intl.Collator(undefined, { numeric: true });

export function naturalSort(entries: Entry[], order: "asc" | "desc"): Entry[] {
  const rank = (entry: Entry) => (entry.type === "folder" ? 0 : 1);
  const sign = order === "asc" ? 1 : -1;
  return entries.toSorted((a, b) => rank(a) - rank(b) || sign * compare(a.name, b.name));
}
