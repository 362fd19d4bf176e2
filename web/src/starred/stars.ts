// The user's starred entries. Stars are private to each user.

import { createSignal } from "solid-js";
import { api } from "../api/client";
import type { Entry, PlacedEntry } from "../api/types";
import { localId } from "../files/paths";

const [stars, setStars] = createSignal<ReadonlySet<string>>(new Set());

const keyOf = (project: string, entry: { id: string }) => `${project}:${localId(entry)}`;

/** Loads and returns the starred entries. */
export async function loadStars(): Promise<PlacedEntry[]> {
  const { items } = await api.get("/api/stars", { query: { limit: 1000 } });
  setStars(new Set(items.map((item) => keyOf(item.project, item))));
  return items;
}

/** A reactive value that changes when an entry is starred or unstarred. */
export function starCount(): number {
  return stars().size;
}

export function isStarred(project: string, entry: { id: string }): boolean {
  return stars().has(keyOf(project, entry));
}

export async function toggleStar(project: string, entry: Entry) {
  const next = new Set(stars());
  const isRemoved = next.delete(keyOf(project, entry));
  const params = { project, id: localId(entry) };
  if (isRemoved) await api.delete("/api/projects/{project}/stars/{id}", { params });
  else await api.put("/api/projects/{project}/stars/{id}", { params });
  if (!isRemoved) next.add(keyOf(project, entry));
  setStars(next);
}
