// Removes names from the browser's storage as soon as the page learns that the user has lost access to them.
//
// Each pass compares the storage with the current projects, rather than reacting to a single removal, so that it
// also covers whatever happened while no tab was open. A browser without a session has no projects.

import { createEffect, createRoot, on } from "solid-js";
import { basePath } from "../router";
import { missingListing, removeCached, restrictCache } from "../api/offline";
import { areProjectsLoaded, findProject, loadProjects, projects } from "../layout/projects";
import { removeBatches } from "../uploads/interrupted";
import { convertOldUploadUrls } from "../uploads/upload-urls";
import { loginReason, me } from "./session";

/** Starts the keys in localStorage that list the IDs of the user's projects, one for each server on this host. */
const PROJECTS_PREFIX = "projects ";

export function watchAccess() {
  convertOldUploadUrls();
  createRoot(() => {
    createEffect(() => {
      if (me() === null || loginReason() === "expired") keepOnly([]);
      else if (me() && areProjectsLoaded()) keepOnly(projects().map(({ id }) => id));
    });
    createEffect(on(missingListing, (missing) => missing && forgetFolder(missing.url)));
  });
}

/** Removes what the browser remembers about a share link that has ended. */
export function forgetLink(token: string) {
  convertOldUploadUrls();
  updateViews((project) => (project === token ? undefined : project));
  void removeBatches(({ target }) => target.project === token);
}

function keepOnly(ids: string[]) {
  const ownKey = PROJECTS_PREFIX + basePath;
  const previous = readList<string>(ownKey);
  writeList(ownKey, ids);

  // Servers that share a host also share the storage.
  const ofOtherServers = Object.keys(localStorage)
    .filter((key) => key.startsWith(PROJECTS_PREFIX) && key !== ownKey)
    .flatMap(readList<string>)
    .filter((id) => !previous.includes(id));
  const kept = new Set([...ids, ...ofOtherServers]);

  // A search does not belong to a project, but its words may be a name from any of them.
  if (previous.some((id) => !kept.has(id))) localStorage.removeItem("last-searches");

  updateViews((project) => {
    // Version 0.1.0 stored the project's name.
    const id = findProject(project)?.id ?? project;
    return kept.has(id) ? id : undefined;
  });
  updateTargets(({ project }) => kept.has(project));

  const user = me()?.user;
  void removeBatches((batch) => {
    const { project } = batch.target;
    if (batch.user?.startsWith("link ")) return false;
    return ids.includes(project) ? batch.user !== user : !kept.has(project);
  });

  restrictCache((url) => {
    const { project } = parseListing(url);
    // The lists that admins request with `deleted` name other people's projects, and are of no use offline.
    return project ? kept.has(project) : !url.searchParams.has("deleted");
  });
}

/** Forgets a folder that the server no longer lists. For example, it may have moved to a private project. */
function forgetFolder(url: string) {
  const folder = parseListing(new URL(url, location.href));
  const isInside = (project: string | undefined, path: string) =>
    project === folder.project && (!folder.path || `${path}/`.startsWith(`${folder.path}/`));

  updateViews((project, path) => (isInside(project, path) ? undefined : project));
  updateTargets(({ project, path }) => !isInside(project, path));
  removeCached((other) => {
    const { project, path } = parseListing(other);
    return isInside(project, path);
  });

  // Behind a proxy that does not forward events, this is the only sign that the whole project may be gone.
  if (folder.project && findProject(folder.project)) loadProjects().catch(() => {});
}

/** `project` is `undefined` if the URL is not that of a folder listing. */
function parseListing({ pathname, searchParams }: URL) {
  const project = pathname.match(/\/api\/projects\/([^/]+)\/entries$/)?.[1];
  return { project, path: searchParams.get("path") ?? "" };
}

/** Stores each folder's view under the project that `update` returns, or removes the view. */
function updateViews(update: (project: string, path: string) => string | undefined) {
  const views: [string, string][] = [];
  for (const [key, view] of readList<[string, string]>("views")) {
    const [project, ...names] = key.split("/");
    const path = names.join("/");
    const updated = update(project!, path);
    if (updated) views.push([`${updated}/${path}`, view]);
  }
  writeList("views", views);
}

function updateTargets(isKept: (target: { project: string; path: string }) => boolean) {
  writeList("last-targets", readList<{ project: string; path: string }>("last-targets").filter(isKept));
}

function readList<Item>(key: string): Item[] {
  return JSON.parse(localStorage.getItem(key) ?? "[]");
}

function writeList(key: string, items: unknown[]) {
  try {
    if (items.length > 0) localStorage.setItem(key, JSON.stringify(items));
    else localStorage.removeItem(key);
  } catch {
    // The storage is full. That only stops a list from growing, so it keeps nothing that had to go.
  }
}
