// The user's own share links, used by the share dialog and the links page.

import { createSignal } from "solid-js";
import { api } from "../api/client";
import type { Link, Schemas } from "../api/types";
import { absoluteUrl } from "./address";
import { reloadReaders } from "./readers";

export type LinkKind = Link["kind"];

/** The user's answer to the server's question whether a link may show what guests have uploaded. */
export interface Consent {
  reveal_uploads?: true;
}

export interface LinkChange extends Consent {
  kind?: LinkKind;
  expires?: string | null;
  password?: string | null;
  upload_bytes?: number;
}

const DAY_MS = 24 * 3600 * 1000;
/** How long an unused one-time link lasts. */
export const ONE_TIME_LINK_DAYS = 7;

/** `undefined` until they have loaded. */
const [links, setLinks] = createSignal<Link[]>();
export { links };

/** Counts requests and changes, so that a slow response cannot replace a newer list. */
let generation = 0;

export async function loadLinks() {
  const current = ++generation;
  const { items } = await api.get("/api/shares", { query: { limit: 1000 } });
  // Keep the objects of unchanged links, so that their rows keep the focus.
  const known = new Map(links()?.map((link) => [JSON.stringify(link), link]));
  if (current === generation) setLinks(items.map((link) => known.get(JSON.stringify(link)) ?? link));
}

function update(change: (links: Link[]) => Link[]) {
  generation += 1;
  setLinks((all) => all && change(all));
  reloadReaders();
}

/** Loads the links of all members of a project that do not work at the moment. */
export async function fetchInactiveLinks(project: string): Promise<Link[]> {
  const inactive: Link[] = [];
  let cursor: string | undefined;
  do {
    const query = { cursor, limit: 1000 };
    const page = await api.get("/api/projects/{project}/shares", { params: { project }, query });
    inactive.push(...page.items.filter((link) => link.inactive));
    cursor = page.next_cursor ?? undefined;
  } while (cursor);
  return inactive;
}

/** Returns the user's links to a file or folder. */
export function linksTo(project: string, path: string): Link[] {
  return links()?.filter((link) => link.project === project && link.path === path) ?? [];
}

/** Creates a link with the server's defaults. */
export function createLink(project: string, path: string, consent: Consent = {}): Promise<Link> {
  return addLink(project, { path, ...consent });
}

/** Creates a link that stops working after one download. The file stays in its project. */
export function createOneTimeLink(project: string, path: string): Promise<Link> {
  return addLink(project, { path, downloads: 1, expires: daysFromNow(ONE_TIME_LINK_DAYS) });
}

async function addLink(project: string, body: Schemas["NewShare"]): Promise<Link> {
  const created = await api.post("/api/projects/{project}/shares", { params: { project }, body });
  update((all) => [...all.filter((item) => item.id !== created.id), created]);
  return created;
}

export async function changeLink(link: Link, body: LinkChange) {
  const changed = await api.patch("/api/projects/{project}/shares/{id}", {
    params: { project: link.project, id: link.id },
    body,
  });
  update((all) => all.map((item) => (item.id === link.id ? changed : item)));
}

export async function removeLink(link: Link) {
  await api.delete("/api/projects/{project}/shares/{id}", { params: { project: link.project, id: link.id } });
  update((all) => all.filter((item) => item.id !== link.id));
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
