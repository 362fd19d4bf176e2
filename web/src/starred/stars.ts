// What the user has marked with a star. Only the user sees it.

import { createSignal } from "solid-js";
import { call, ofProject } from "../api/call";
import type { Entry, Page, PlacedEntry } from "../api/types";
import { ownId } from "../files/paths";

const [stars, setStars] = createSignal<ReadonlySet<string>>(new Set());

const keyOf = (project: string, entry: { id: string }) => `${project}:${ownId(entry)}`;

/** Loads the marked entries, and returns them. */
export async function loadStars(): Promise<PlacedEntry[]> {
  const { items } = await call<Page<PlacedEntry>>("GET", "/api/stars", { query: { limit: 1000 } });
  setStars(new Set(items.map((item) => keyOf(item.project, item))));
  return items;
}

/** Changes when an entry gets or loses its star. */
export function starCount(): number {
  return stars().size;
}

export function isStarred(project: string, entry: { id: string }): boolean {
  return stars().has(keyOf(project, entry));
}

export async function toggleStar(project: string, entry: Entry) {
  const next = new Set(stars());
  const isRemoved = next.delete(keyOf(project, entry));
  await call(isRemoved ? "DELETE" : "PUT", ofProject(project, "stars", ownId(entry)));
  if (!isRemoved) next.add(keyOf(project, entry));
  setStars(next);
}
