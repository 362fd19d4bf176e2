// Describes how an entry in a snapshot differs from the present.

import type { Entry } from "../api/types";
import { formatNumber } from "../format";
import { featureTexts } from "../i18n/features";
import { isChanged } from "./compare";
import type { Snapshot } from "./snapshot";

const texts = () => featureTexts().history.differences;

/** Returns the difference as text, or "" for a folder that still exists and has lost nothing. */
export function describeDifference(folder: Snapshot, entry: Entry): string {
  const compared = folder.compared(entry);
  if (!compared) return "";
  const { paths, hasMore: isPart } = folder.deletions();
  // A missing entry may also have been moved or renamed.
  if (!compared.now) return paths.includes(entry.path) ? texts().deleted : texts().gone;
  if (entry.type !== "folder") return isChanged(compared) ? texts().changed : texts().same;
  const deletedCount = paths.filter((path) => path.startsWith(`${entry.path}/`)).length;
  return deletedCount ? texts().deletedIn(formatNumber(deletedCount) + (isPart ? "+" : "")) : "";
}
