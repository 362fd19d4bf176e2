// The user's projects, for the sidebar and for resolving URLs.

import { createSignal } from "solid-js";
import { api } from "../api/client";
import type { Project } from "../api/types";

const [loaded, setProjects] = createSignal<Project[]>();

export const projects = () => loaded() ?? [];
export const areProjectsLoaded = () => loaded() !== undefined;

/** Loads the projects. Call this again after adding, renaming or removing one. */
export async function loadProjects() {
  const page = await api.get("/api/projects", { query: { limit: 1000 } });
  // Keep the objects of unchanged projects, so that their components keep their state.
  const known = new Map(projects().map((project) => [JSON.stringify(project), project]));
  // Admins can list other people's projects, but cannot open their files.
  const own = page.items.filter((project) => project.role);
  setProjects(own.map((project) => known.get(JSON.stringify(project)) ?? project));
}

/** Returns true if the user can change the project's files. */
export const isWritable = (project?: Project) => !!project && project.role !== "viewer" && !project.in_place;

/** Returns the project that only the user can open. It is missing if it was deleted or has gained members. */
export const privateProject = () => projects().find((project) => project.private);

/** Finds a project by name or ID. */
export function findProject(name: string): Project | undefined {
  return projects().find((project) => project.name === name || project.id === name);
}
