import { api } from "../api/client";
import type { Entry } from "../api/types";

const MAX_FOLDERS = 1000;

/** Returns a folder's subfolders, sorted by name. */
export async function listSubfolders(project: string, path: string): Promise<Entry[]> {
  // Folders come first, so they are on the first page however many files there are.
  const query = { path, limit: MAX_FOLDERS };
  const page = await api.get("/api/projects/{project}/entries", { params: { project }, query });
  return page.items.filter((entry) => entry.type === "folder");
}
