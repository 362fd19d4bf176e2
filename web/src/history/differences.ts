// Says how an entry of the past differs from the present.

import type { Entry } from "../api/types";
import { number } from "../format";
import { words } from "../words";
import { isChanged } from "./compare";
import type { PastFolder } from "./past-folder";

const texts = words({
  en: {
    deleted: "Deleted since",
    gone: "No longer here",
    changed: "Older version",
    same: "Same as now",
    deletedIn: (n: string) => `${n} deleted since`,
  },
  de: {
    deleted: "Seitdem gelöscht",
    gone: "Nicht mehr hier",
    changed: "Ältere Version",
    same: "Wie jetzt",
    deletedIn: (n) => `${n} seitdem gelöscht`,
  },
});

/** Returns the difference in words; nothing for a folder that is still there with all it had. */
export function difference(folder: PastFolder, entry: Entry): string {
  const compared = folder.compared(entry);
  if (!compared) return "";
  const { paths, isPart } = folder.deletions();
  // It may as well have been moved or renamed.
  if (!compared.now) return paths.includes(entry.path) ? texts().deleted : texts().gone;
  if (entry.type !== "folder") return isChanged(compared) ? texts().changed : texts().same;
  const lost = paths.filter((path) => path.startsWith(`${entry.path}/`)).length;
  return lost ? texts().deletedIn(number(lost) + (isPart ? "+" : "")) : "";
}
