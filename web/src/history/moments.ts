// Moments are the times at which something changed under a folder, newest first.

import { navigate, folderUrl } from "../router";
import { api } from "../api/client";
import type { FolderMoments, Moment } from "../api/types";
import { findProject } from "../layout/projects";
import { lookUpCurrent } from "./compare";

/** Loads a folder's moments. If the folder is gone, loads the moments of its nearest existing ancestor. */
export async function loadMoments(project: string, path: string): Promise<FolderMoments> {
  const names = path.split("/").filter(Boolean);
  const ancestors = names.map((_, index) => names.slice(0, index + 1).join("/"));
  const found = (await lookUpCurrent(project, ancestors)).findLast((entry) => entry?.type === "folder");
  return api.get("/api/projects/{project}/moments", { params: { project }, query: { path: found?.path } });
}

/** Shows a folder as it was before its latest change. */
export async function openHistory(project: string, path: string) {
  const { moments } = await loadMoments(project, path);
  const target = moments[1] ?? moments[0];
  navigate(folderUrl(findProject(project)?.name ?? project, path, target?.at ?? new Date().toISOString()));
}

/** Returns the index of the moment in effect at `at`, or `moments.length` if `at` precedes them all. */
export function momentIndex(moments: Moment[], at: string): number {
  const exact = moments.findIndex((moment) => moment.at === at);
  if (exact >= 0) return exact;
  const earlier = moments.findIndex((moment) => Date.parse(moment.at) <= Date.parse(at));
  return earlier >= 0 ? earlier : moments.length;
}
