// The order by name that people expect: folders first, `a` beside `A`, and 2 before 10. The server sorts by
// bytes, which is why it can begin anywhere in a million names. So only small folders are arranged.

import type { Entry } from "../api/types";

/** The most entries of a folder that is loaded as a whole. */
export const arrangedMax = 500;

const { compare } = new Intl.Collator(undefined, { numeric: true });

export function arranged(entries: Entry[], order: "asc" | "desc"): Entry[] {
  const rank = (entry: Entry) => (entry.type === "folder" ? 0 : 1);
  const sign = order === "asc" ? 1 : -1;
  return entries.toSorted((one, other) => rank(one) - rank(other) || sign * compare(one.name, other.name));
}
