// Where an entry is, for lists of entries of several folders and projects.

import { go, toFolder } from "../address";
import type { PlacedEntry } from "../api/types";
import { projectCalled } from "../frame/projects";
import { openFileIn } from "../viewer/opened";
import { parentOf, visible } from "./paths";

function projectName(entry: Pick<PlacedEntry, "project">): string {
  return projectCalled(entry.project)?.name ?? entry.project;
}

/** Returns the folders above an entry, such as `home › Renovation`. */
export function placeText(entry: Pick<PlacedEntry, "project" | "path">): string {
  const folders = visible(parentOf(entry.path)).split("/").filter(Boolean);
  return [projectName(entry), ...folders].join(" › ");
}

/** Opens a folder, or a file. */
export function openEntry(entry: PlacedEntry) {
  if (entry.type === "folder") go(toFolder(projectName(entry), entry.path));
  else openFileIn(toFolder(projectName(entry), parentOf(entry.path)), entry.name);
}

export function showInFolder(entry: PlacedEntry) {
  go(toFolder(projectName(entry), parentOf(entry.path)));
}
