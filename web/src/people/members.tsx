// Lists a project's members and their roles, which owners can change.

import { For, Show, createResource, createSignal } from "solid-js";
import { api } from "../api/client";
import type { Member, Project, Role } from "../api/types";
import { loadProjects } from "../layout/projects";
import { openDialog } from "../components/dialog";
import { Icon } from "../components/icon";
import { Select } from "../components/select";
import { me } from "../session/session";
import { featureTexts } from "../i18n";
import { Avatar } from "./avatar";
import { ProjectSettings } from "./project-settings";
import { roleName, roleOptions } from "./roles";

const texts = () => featureTexts().people.members;

export function Members(props: { project: Project; onInvite: () => void }) {
  const [list, { refetch }] = createResource(async () => {
    const query = { limit: 1000 };
    return (
      await api.get("/api/projects/{project}/members", { params: { project: props.project.id }, query })
    ).items;
  });
  const [errorText, setErrorText] = createSignal<string>();
  const isOwner = () => props.project.role === "owner";

  async function change(member: Member, role: Role | "remove") {
    const params = { project: props.project.id, user: member.user };
    try {
      if (role === "remove") await api.delete("/api/projects/{project}/members/{user}", { params });
      else await api.patch("/api/projects/{project}/members/{user}", { params, body: { role } });
      setErrorText(undefined);
    } catch (error) {
      setErrorText((error as Error).message);
    }
    await refetch();
    // An owner may have changed their own role, so reload the projects to update their permissions.
    if (member.user === me()?.user) await loadProjects();
  }

  return (
    <section class="stack">
      <h3>{texts().title}</h3>
      <ul class="detail-list">
        <For each={list.latest}>
          {(member) => (
            <li>
              <Avatar user={member.user} />
              <span class="grow truncate">{member.user === me()?.user ? texts().you : member.user}</span>
              <Show when={isOwner()} fallback={<small class="muted">{roleName(member.role)}</small>}>
                <Select
                  label={texts().role(member.user)}
                  value={member.role as Role | "remove"}
                  options={[...roleOptions(), ["remove", texts().remove]]}
                  onChange={(role) => change(member, role)}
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
          <li>
            <button
              class="link row"
              onClick={() =>
                openDialog((close) => <ProjectSettings project={props.project} onClose={close} />)
              }
            >
              <Icon name="settings" />
              {featureTexts().people.projectSettings.title(props.project.name)}
            </button>
          </li>
        </Show>
      </ul>
      <p class="danger small" role="alert" hidden={!errorText()}>
        {errorText()}
      </p>
    </section>
  );
}
