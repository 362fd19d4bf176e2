// The admin page: users, storage, the audit log and server health.

import { Show, createResource } from "solid-js";
import { route, pageUrl } from "../router";
import { api } from "../api/client";
import type { Project } from "../api/types";
import { server } from "../session/session";
import { featureTexts } from "../i18n/features";
import { Health } from "./health";
import { AuditLogCard } from "./audit-log";
import { PeopleCard } from "./people";
import { ProjectsCard } from "./projects";
import "./server.css";

const texts = () => featureTexts().admin.page;

/** Returns all projects, including deleted ones and those the admin cannot open. */
async function loadProjects(): Promise<Project[]> {
  const load = async (deleted?: boolean) =>
    (await api.get("/api/projects", { query: { limit: 1000, deleted } })).items;
  return [...(await load()), ...(await load(true))];
}

export default function ServerPage() {
  const isHealth = () => route().segments[1] === "health";
  return (
    <>
      <header class="page-header">
        <div class="bar">
          <h1 class="grow">{texts().title}</h1>
          <p class="small muted">{`${server()!.name} ${server()!.version}`}</p>
        </div>
        <nav class="row page-tabs" aria-label={texts().title}>
          <TabLink href={pageUrl("server")} isCurrent={!isHealth()} name={texts().people} />
          <TabLink href={pageUrl("server", "health")} isCurrent={isHealth()} name={texts().health} />
        </nav>
      </header>
      <div class="body">
        <Show when={isHealth()} fallback={<PeopleAndProjects />}>
          <Health />
        </Show>
      </div>
    </>
  );
}

function TabLink(props: { href: string; isCurrent: boolean; name: string }) {
  return (
    <a
      class="nav"
      classList={{ on: props.isCurrent }}
      aria-current={props.isCurrent && "page"}
      href={props.href}
    >
      {props.name}
    </a>
  );
}

function PeopleAndProjects() {
  const [projects, { refetch }] = createResource(loadProjects);
  const allProjects = () => projects.latest ?? [];
  const [people, { refetch: refetchPeople }] = createResource(() =>
    api.get("/api/users", { query: { limit: 1000 } }),
  );
  const allPeople = () => people.latest?.items ?? [];
  // Private projects are added and deleted together with their users.
  const reload = () => void Promise.all([refetch(), refetchPeople()]);
  return (
    <div class="cols">
      <div class="stack">
        <PeopleCard people={allPeople()} onChanged={reload} />
        <ProjectsCard projects={allProjects()} onChanged={() => void refetch()} />
      </div>
      <AuditLogCard people={allPeople()} projects={allProjects()} />
    </div>
  );
}
