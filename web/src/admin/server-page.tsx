// For admins: who uses the server, what takes its space, who changed what, and whether it is well.

import { Show, createResource } from "solid-js";
import { address, to } from "../address";
import { call } from "../api/call";
import type { Page, Project } from "../api/types";
import { server } from "../session/session";
import { words } from "../words";
import { Health } from "./health";
import { LogCard } from "./log";
import { PeopleCard } from "./people";
import { ProjectsCard } from "./projects";
import "./server.css";

const texts = words({
  en: { title: "Server", people: "People and projects", health: "Health" },
  de: { title: "Server", people: "Personen und Projekte", health: "Zustand" },
});

/** Returns all projects, also deleted ones and those that the admin cannot open. */
async function loadProjects(): Promise<Project[]> {
  const load = async (deleted?: boolean) =>
    (await call<Page<Project>>("GET", "/api/projects", { query: { limit: 1000, deleted } })).items;
  return [...(await load()), ...(await load(true))];
}

export default function ServerPage() {
  const isHealth = () => address().steps[1] === "health";
  return (
    <>
      <header class="head">
        <div class="bar">
          <h1 class="grow">{texts().title}</h1>
          <p class="small dim">{`${server()!.name} ${server()!.version}`}</p>
        </div>
        <nav class="row parts" aria-label={texts().title}>
          <PartLink href={to("server")} isHere={!isHealth()} name={texts().people} />
          <PartLink href={to("server", "health")} isHere={isHealth()} name={texts().health} />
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

function PartLink(props: { href: string; isHere: boolean; name: string }) {
  return (
    <a class="nav" classList={{ on: props.isHere }} aria-current={props.isHere && "page"} href={props.href}>
      {props.name}
    </a>
  );
}

function PeopleAndProjects() {
  const [projects, { refetch }] = createResource(loadProjects);
  const all = () => projects.latest ?? [];
  return (
    <div class="cols">
      <div class="stack">
        <PeopleCard />
        <ProjectsCard projects={all()} onChanged={() => void refetch()} />
      </div>
      <LogCard projects={all()} />
    </div>
  );
}
