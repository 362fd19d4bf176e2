// The projects of the user, for the side bar and for addresses.

import { createSignal } from "solid-js";
import { call } from "../api/call";
import type { Page, Project } from "../api/types";

const [projects, setProjects] = createSignal<Project[]>([]);
export { projects };

/** Loads the projects again, after one was added, renamed or removed. */
export async function loadProjects() {
  const page = await call<Page<Project>>("GET", "/api/projects", { query: { limit: 1000 } });
  // Admins see the projects of others, too, but not their files.
  setProjects(page.items.filter((project) => project.role));
}

/** Returns a project by its name or its id. */
export function projectCalled(name: string): Project | undefined {
  return projects().find((project) => project.name === name || project.id === name);
}
