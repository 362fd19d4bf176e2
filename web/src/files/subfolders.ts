import { api } from "../api/client";
import type { Entry } from "../api/types";

const MAX_FOLDERS = 1000;

/** Returns a folder's subfolders, sorted by name. */
export async function listSubfolders(project: string, path: string): Promise<Entry[]> {
  // Folders have size 0, so sorting by size puts them on the first page however many files there are.
  const query = { path, sort: "size", limit: MAX_FOLDERS } as const;
  const page = await api.get("/api/projects/{project}/entries", { params: { project }, query });
  const folders = page.items.filter((entry) => entry.type === "folder");
  return folders.sort((a, b) => a.name.localeCompare(b.name));
}
