// The links that the user has made: for the dialog, for their page, and for the marks in lists.

import { createSignal } from "solid-js";
import { base } from "../address";
import { call, ofProject } from "../api/call";
import type { Link, Page, Schemas } from "../api/types";

export type LinkKind = Link["kind"];

export interface LinkChange {
  kind?: LinkKind;
  expires?: string | null;
  password?: string | null;
}

const day = 24 * 3600 * 1000;
/** How long a new link lasts, in days. */
const lastsFor = 30;
/** How long an unused one-time link lasts. */
export const oneTimeLinkDays = 7;

const [links, setLinks] = createSignal<Link[]>([]);
export { links };

export async function loadLinks() {
  setLinks((await call<Page<Link>>("GET", "/api/shares", { query: { limit: 1000 } })).items);
}

/** Returns the user's links to a file or folder. */
export function linksTo(project: string, path: string): Link[] {
  return links().filter((link) => link.project === project && link.path === path);
}

export function makeLink(project: string, path: string): Promise<Link> {
  return addLink(project, { path, expires: daysFromNow(lastsFor) });
}

/** Creates a link that stops working after one download. The file stays in its project. */
export function makeOneTimeLink(project: string, path: string): Promise<Link> {
  return addLink(project, { path, downloads: 1, expires: daysFromNow(oneTimeLinkDays) });
}

async function addLink(project: string, body: Schemas["NewShare"]): Promise<Link> {
  const made = await call<Link>("POST", ofProject(project, "shares"), { body });
  setLinks((all) => [...all, made]);
  return made;
}

export async function changeLink(link: Link, body: LinkChange) {
  const changed = await call<Link>("PATCH", ofProject(link.project, "shares", link.id), { body });
  setLinks((all) => all.map((one) => (one.id === link.id ? changed : one)));
}

export async function removeLink(link: Link) {
  await call("DELETE", ofProject(link.project, "shares", link.id));
  setLinks((all) => all.filter((one) => one.id !== link.id));
}

/** Returns the address to send, or `undefined` for a link of an earlier release, which has no copy of it. */
export function addressOf(link: Link): string | undefined {
  return link.link?.startsWith("/") ? location.origin + base + link.link : (link.link ?? undefined);
}

export function daysFromNow(days: number): string {
  return new Date(Date.now() + days * day).toISOString();
}

/** Returns how many days are left until a time. */
export function daysUntil(time: string): number {
  return Math.round((new Date(time).getTime() - Date.now()) / day);
}
