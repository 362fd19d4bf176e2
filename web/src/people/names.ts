// Display names. Events, versions and locks identify people by user name, so their display names are taken from
// the member lists of the user's projects.

import { createSignal } from "solid-js";
import { api } from "../api/client";
import type { Member, User } from "../api/types";
import { projects } from "../layout/projects";

/** The maximum number of member lists to load just for their names. */
const MAX_PROJECTS = 20;

const [names, setNames] = createSignal(new Map<string, string>());
const requestedProjects = new Set<string>();

/** Loads a project's members, and remembers their display names. */
export async function loadMembers(project: string): Promise<Member[]> {
  const { items } = await api.get("/api/projects/{project}/members", {
    params: { project },
    query: { limit: 1000 },
  });
  setNames(
    (known) => new Map([...known, ...items.map((member) => [member.user, member.display_name] as const)]),
  );
  return items;
}

/** Returns a user's display name, or `undefined` while it loads and for someone who is not a member. */
export function memberName(user: string): string | undefined {
  if (names().has(user)) return names().get(user);
  for (const { id, private: isPrivate } of projects().slice(0, MAX_PROJECTS)) {
    if (isPrivate || requestedProjects.has(id)) continue;
    requestedProjects.add(id);
    loadMembers(id).catch(() => {});
  }
  return undefined;
}

/** Like `memberName`, but falls back to the user name. */
export function personName(user: string): string {
  return memberName(user) ?? user;
}

/** Returns the display name followed by the user name, because anyone can choose any display name. */
export function unambiguousName(people: User[], user: string): string {
  const name = people.find((person) => person.name === user)?.display_name ?? user;
  return name === user ? user : `${name} (${user})`;
}

/** Returns the first letters of a name's first two words, or the first two letters of a single word. */
export function initials(name: string): string {
  const [first = [], second] = name.split(/\s+/).map((word) => Array.from(word));
  return [first[0], second?.[0] ?? first[1]].join("").toUpperCase();
}
