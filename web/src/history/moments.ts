// The moments at which something changed below a folder, newest first.

import { go, toFolder } from "../address";
import { call, ofProject } from "../api/call";
import type { FolderMoments, Moment } from "../api/types";
import { projectCalled } from "../frame/projects";
import { findNow } from "./compare";

/** Loads the moments of a folder. If it is gone, those of the last folder above it that is there. */
export async function loadMoments(project: string, path: string): Promise<FolderMoments> {
  const names = path.split("/").filter(Boolean);
  const above = names.map((_, at) => names.slice(0, at + 1).join("/"));
  const found = (await findNow(project, above)).findLast((entry) => entry?.type === "folder");
  return call("GET", ofProject(project, "moments"), { query: { path: found?.path } });
}

/** Shows a folder as it was before its last change. */
export async function lookBack(project: string, path: string) {
  const { moments } = await loadMoments(project, path);
  const shown = moments[1] ?? moments[0];
  go(toFolder(projectCalled(project)?.name ?? project, path, shown?.at ?? new Date().toISOString()));
}

/** Returns the place of the moment whose state a folder has at `at`, or the number of moments before all. */
export function placeIn(moments: Moment[], at: string): number {
  const exact = moments.findIndex((moment) => moment.at === at);
  if (exact >= 0) return exact;
  const earlier = moments.findIndex((moment) => Date.parse(moment.at) <= Date.parse(at));
  return earlier >= 0 ? earlier : moments.length;
}
