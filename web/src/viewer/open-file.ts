// Tracks which file is open. This is part of the URL, so Back closes the file and a copied URL opens it for a
// colleague.

import type { Entry } from "../api/types";
import { route, navigate, updateQuery } from "../router";

/** True if the previous history entry is the page that the file was opened from. */
let canGoBack = false;

/** Returns the name of the open file. */
export const openFileName = () => route().query.get("open") ?? undefined;

/** Returns the name that opens an entry. In a list that spans projects, it includes the project and path. */
export const viewerName = ({ project, path, name }: Entry) => (project ? `${project}/${path}` : name);

/** Opens a file in the current folder, replacing any file that is already open. */
export function openFile(name: string) {
  const isAlreadyOpen = openFileName() !== undefined;
  canGoBack ||= !isAlreadyOpen;
  updateQuery({ open: name }, { replace: isAlreadyOpen });
}

/** Opens a file in another folder. Closing it returns to the current page. */
export function openFileIn(folder: string, name: string) {
  canGoBack = true;
  navigate(`${folder}?open=${encodeURIComponent(name)}`);
}

export function closeFile() {
  if (canGoBack) history.back();
  else updateQuery({ open: undefined }, { replace: true });
  canGoBack = false;
}
