// Describes and opens the location of an entry, for lists that span folders and projects.

import { navigate, folderUrl } from "../router";
import type { PlacedEntry } from "../api/types";
import { findProject } from "../layout/projects";
import { openFileIn } from "../viewer/open-file";
import { parentOf, displayName } from "./paths";

function projectName(entry: Pick<PlacedEntry, "project">): string {
  return findProject(entry.project)?.name ?? entry.project;
}

/** Returns the path to an entry's folder, such as `home › Renovation`. */
export function formatLocation(entry: Pick<PlacedEntry, "project" | "path">): string {
  return formatFolder(entry.project, parentOf(entry.path));
}

/** Returns a folder's path, starting with the name of its project. */
export function formatFolder(project: string, path: string): string {
  const folders = displayName(path).split("/").filter(Boolean);
  return [projectName({ project }), ...folders].join(" › ");
}

/** Navigates to a folder, or opens a file in the viewer. */
export function openEntry(entry: PlacedEntry) {
  if (entry.type === "folder") navigate(folderUrl(projectName(entry), entry.path));
  else openFileIn(folderUrl(projectName(entry), parentOf(entry.path)), entry.name);
}

export function showInFolder(entry: PlacedEntry) {
  navigate(folderUrl(projectName(entry), parentOf(entry.path)));
}
