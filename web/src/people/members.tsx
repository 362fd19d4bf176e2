// The members of a project, and what they may do. Owners change that here.

import { For, Show, createResource, createSignal } from "solid-js";
import { call, ofProject } from "../api/call";
import type { Member, Page, Project, Role } from "../api/types";
import { loadProjects } from "../frame/projects";
import { Icon } from "../parts/icon";
import { Pick } from "../parts/pick";
import { me } from "../session/session";
import { words } from "../words";
import { Face } from "./face";
import { roleName, roles } from "./roles";

const texts = words({
  en: {
    title: "In this project",
    you: "You",
    role: (user: string) => `What ${user} may do`,
    remove: "Remove",
    invite: (project: string) => `Invite someone to ${project}`,
  },
  de: {
    title: "In diesem Projekt",
    you: "Du",
    role: (user) => `Was ${user} darf`,
    remove: "Entfernen",
    invite: (project) => `Jemanden zu ${project} einladen`,
  },
});

export function Members(props: { project: Project; onInvite: () => void }) {
  const members = () => ofProject(props.project.id, "members");
  const [list, { refetch }] = createResource(async () => {
    const query = { limit: 1000 };
    return (await call<Page<Member>>("GET", members(), { query })).items;
  });
  const [why, setWhy] = createSignal<string>();
  const isOwner = () => props.project.role === "owner";

  async function change(member: Member, role: Role | "remove") {
    const path = ofProject(props.project.id, "members", member.user);
    try {
      if (role === "remove") await call("DELETE", path);
      else await call("PATCH", path, { body: { role } });
      setWhy(undefined);
    } catch (error) {
      setWhy((error as Error).message);
    }
    await refetch();
    // Owners may have changed their own role.
    if (member.user === me()?.user) await loadProjects();
  }

  return (
    <section class="stack">
      <h3>{texts().title}</h3>
      <ul class="facts">
        <For each={list.latest}>
          {(member) => (
            <li>
              <Face user={member.user} />
              <span class="grow clip">{member.user === me()?.user ? texts().you : member.user}</span>
              <Show when={isOwner()} fallback={<small class="dim">{roleName(member.role)}</small>}>
                <Pick
                  label={texts().role(member.user)}
                  value={member.role as Role | "remove"}
                  options={[...roles(), ["remove", texts().remove]]}
                  onPick={(role) => change(member, role)}
                />
              </Show>
            </li>
          )}
        </For>
        <Show when={isOwner()}>
          <li>
            <button class="link row" onClick={() => props.onInvite()}>
              <Icon name="add" />
              {texts().invite(props.project.name)}
            </button>
          </li>
        </Show>
      </ul>
      <p class="bad small" role="alert" hidden={!why()}>
        {why()}
      </p>
    </section>
  );
}
