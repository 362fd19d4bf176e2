// The share links of all members of a project, which tell users who can see a file.

import { createEffect, createMemo, createSignal, on, onCleanup } from "solid-js";
import { api } from "../api/client";
import { onEvents } from "../api/events";
import type { Link } from "../api/types";
import { route } from "../router";

/** Moves and deletions within this window trigger a single reload. */
const RELOAD_THROTTLE_MS = 1000;

/** Counts how often links may have changed. Views read it in order to reload. */
const [linksVersion, setLinksVersion] = createSignal(0);
export { linksVersion };

const [cached, setCached] = createSignal<Record<string, Link[]>>({});
const requestedVersions = new Map<string, number>();

export function invalidateLinks() {
  setLinksVersion((version) => version + 1);
}

/** Keeps links current. The server sends no events about links, so every change of page reloads them. */
export function watchLinks() {
  const page = createMemo(() => route().segments.join("/"));
  createEffect(on(page, invalidateLinks));

  let timer: number | undefined;
  const unsubscribe = onEvents((events) => {
    if (events?.every(({ type }) => type !== "file_renamed" && type !== "file_deleted")) return;
    timer ??= window.setTimeout(() => {
      timer = undefined;
      invalidateLinks();
    }, RELOAD_THROTTLE_MS);
  });
  onCleanup(() => (unsubscribe(), clearTimeout(timer)));
}

/** Loads all links of a project or, given a path, the working links that reach it. */
export async function fetchLinks(project: string, path?: string): Promise<Link[]> {
  const links: Link[] = [];
  let cursor: string | undefined;
  do {
    const query = { path, cursor, limit: 1000 };
    const page = await api.get("/api/projects/{project}/shares", { params: { project }, query });
    links.push(...page.items);
    cursor = page.next_cursor ?? undefined;
  } while (cursor);
  return links;
}

/** Returns the working links of a project, which are loaded once for all rows of a list. */
export function activeLinks(project: string): Link[] {
  const version = linksVersion();
  if (requestedVersions.get(project) !== version) {
    requestedVersions.set(project, version);
    const store = (links: Link[]) => {
      if (requestedVersions.get(project) !== version) return;
      setCached((all) => ({ ...all, [project]: links.filter((link) => !link.inactive) }));
    };
    // After a failure, the previous links stay until the next reload.
    fetchLinks(project).then(store, () => {});
  }
  return cached()[project] ?? [];
}

/** Returns true if `path` is below `folder`, at any depth. */
export function isBelow(path: string, folder: string): boolean {
  return path !== folder && (folder === "" || path.startsWith(`${folder}/`));
}
