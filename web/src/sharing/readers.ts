// The server's answer to "who can read this?", kept current while a page shows it.

import { createSignal, onCleanup } from "solid-js";
import { api } from "../api/client";
import { onEvents } from "../api/events";
import type { Readers } from "../api/types";
import { loadProjects } from "../layout/projects";
import { route } from "../router";

/** Changes within this window trigger a single reload. */
const RELOAD_THROTTLE_MS = 500;

const [changeCount, setChangeCount] = createSignal(0);
const [cachedLinks, setCachedLinks] = createSignal<Record<string, Readers["links"]>>({});
const requestedVersions = new Map<string, string>();
let timer: number | undefined;

/** Changes whenever readers may have changed. That includes a change of page, in case no events arrive. */
export const readersVersion = () => [changeCount(), ...route().segments].join("/");

export function reloadReaders() {
  setChangeCount((count) => count + 1);
}

/** Drops a reload that is still waiting, for example because it would arrive after a logout. */
export function cancelReload() {
  clearTimeout(timer);
  timer = undefined;
}

/** Keeps the readers and the list of projects current. */
export function watchReaders() {
  let areProjectsOutdated = false;

  async function reload() {
    const loadsProjects = areProjectsOutdated;
    timer = undefined;
    areProjectsOutdated = false;
    // The projects come first, so that nothing asks about a project that the user has lost.
    if (loadsProjects) await loadProjects().catch(() => {});
    reloadReaders();
  }

  const unsubscribe = onEvents((events) => {
    const has = (wanted: string) => !events || events.some(({ type }) => type === wanted);
    areProjectsOutdated ||= has("readers_changed");
    if (areProjectsOutdated || has("file_renamed") || has("file_deleted"))
      timer ??= window.setTimeout(reload, RELOAD_THROTTLE_MS);
  });
  onCleanup(() => (unsubscribe(), cancelReload()));
}

export function fetchReaders(project: string, path: string): Promise<Readers> {
  return api.get("/api/projects/{project}/readers", { params: { project }, query: { path } });
}

/** Returns the working links that reach anything in a project, which are loaded once for all rows of a list. */
export function linksOf(project: string): Readers["links"] {
  const version = readersVersion();
  if (requestedVersions.get(project) !== version) {
    requestedVersions.set(project, version);
    const store = ({ links }: Readers) => {
      if (requestedVersions.get(project) === version) setCachedLinks((all) => ({ ...all, [project]: links }));
    };
    // After a failure, the previous links stay until the next reload.
    fetchReaders(project, "").then(store, () => {});
  }
  return cachedLinks()[project] ?? [];
}
