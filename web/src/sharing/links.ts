// The user's own share links, used by the share dialog and the links page.

import { createSignal } from "solid-js";
import { api } from "../api/client";
import type { Link, Schemas } from "../api/types";
import { absoluteUrl } from "./address";
import { invalidateLinks } from "./project-links";

export type LinkKind = Link["kind"];

export interface LinkChange {
  kind?: LinkKind;
  expires?: string | null;
  password?: string | null;
  upload_bytes?: number;
}

const DAY_MS = 24 * 3600 * 1000;
/** The lifetime of a new link. */
const DEFAULT_LINK_DAYS = 30;
/** How long an unused one-time link lasts. */
export const ONE_TIME_LINK_DAYS = 7;

const [links, setLinks] = createSignal<Link[]>([]);
export { links };

export async function loadLinks() {
  setLinks((await api.get("/api/shares", { query: { limit: 1000 } })).items);
}

/** Returns the user's links to a file or folder. */
export function linksTo(project: string, path: string): Link[] {
  return links().filter((link) => link.project === project && link.path === path);
}

export function createLink(project: string, path: string): Promise<Link> {
  return addLink(project, { path, expires: daysFromNow(DEFAULT_LINK_DAYS) });
}

/** Creates a link that stops working after one download. The file stays in its project. */
export function createOneTimeLink(project: string, path: string): Promise<Link> {
  return addLink(project, { path, downloads: 1, expires: daysFromNow(ONE_TIME_LINK_DAYS) });
}

async function addLink(project: string, body: Schemas["NewShare"]): Promise<Link> {
  const created = await api.post("/api/projects/{project}/shares", { params: { project }, body });
  setLinks((all) => [...all, created]);
  invalidateLinks();
  return created;
}

export async function changeLink(link: Link, body: LinkChange) {
  const changed = await api.patch("/api/projects/{project}/shares/{id}", {
    params: { project: link.project, id: link.id },
    body,
  });
  setLinks((all) => all.map((item) => (item.id === link.id ? changed : item)));
  invalidateLinks();
}

export async function removeLink(link: Link) {
  await api.delete("/api/projects/{project}/shares/{id}", { params: { project: link.project, id: link.id } });
  setLinks((all) => all.filter((item) => item.id !== link.id));
  invalidateLinks();
}

/** Returns a link's URL, or `undefined` if the server can no longer decrypt the link's secret. */
export function linkUrl(link: Link): string | undefined {
  return link.link ? absoluteUrl(link.link) : undefined;
}

/** Returns a duration, which the server adds to its own time. This device's clock may be wrong. */
export function daysFromNow(days: number): string {
  return `${days}d`;
}

/** Returns the number of days until a time. */
export function daysUntil(time: string): number {
  return Math.round((new Date(time).getTime() - Date.now()) / DAY_MS);
}
