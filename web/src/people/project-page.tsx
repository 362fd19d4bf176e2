// A project's members, name, settings and share links. Every change of rights asks for confirmation.

import { For, Show, createEffect, createResource, type JSX } from "solid-js";
import { folderUrl, navigate, pageUrl, route } from "../router";
import { api, type Problem } from "../api/client";
import type { Member, Project, Role } from "../api/types";
import { Card } from "../components/card";
import { confirm } from "../components/confirm";
import { openDialog } from "../components/dialog";
import { Icon } from "../components/icon";
import { latestValue } from "../components/latest-value";
import { openMenu, type Command } from "../components/menu";
import { EmptyState } from "../components/states";
import { attempt, showToast } from "../components/toasts";
import { displayName, joinPath } from "../files/paths";
import { findProject, loadProjects } from "../layout/projects";
import { me } from "../session/session";
import { LinksCard } from "../sharing/links-card";
import { EffectList } from "../sharing/moves";
import { fetchLinks, linksVersion } from "../sharing/project-links";
import { loadStars } from "../starred/stars";
import { featureTexts } from "../i18n/features";
import { Avatar } from "./avatar";
import { openInviteDialog } from "./invite-dialog";
import { loadMembers } from "./names";
import { ProjectSettings } from "./project-settings";
import { openRenameDialog } from "./rename-dialog";
import { roleName, roleOptions } from "./roles";

const texts = () => featureTexts().people.projectPage;

const ROLE_ICONS = { owner: "people", editor: "pencil", viewer: "eye" } as const;

export default function ProjectPage() {
  const current = () => findProject(route().segments[1] ?? "");
  createEffect(() => (document.title = `${current()?.name ?? texts().project} · Larder`));
  return (
    <Show when={current()} fallback={<EmptyState title={texts().missing} />}>
      {(project) => (
        <>
          <header class="page-header">
            <div class="bar">
              <h1 class="grow truncate">{project().name}</h1>
              <a class="btn" href={folderUrl(project().name, "")}>
                {texts().files}
              </a>
            </div>
          </header>
          <div class="body">
            <div class="cols">
              <MembersCard project={project()} />
              <SettingsCard project={project()} />
              <ProjectLinks project={project()} />
            </div>
          </div>
        </>
      )}
    </Show>
  );
}

function MembersCard(props: { project: Project }) {
  // Every change reloads the projects, and with them this list.
  const [members] = createResource(
    () => props.project,
    ({ id }) => loadMembers(id),
  );
  const isOwner = () => props.project.role === "owner";
  return (
    <Card
      title={texts().members}
      note={props.project.private ? featureTexts().people.members.private : texts().membersNote}
      action={
        <Show when={isOwner() && !props.project.private}>
          <button class="btn" onClick={() => openInviteDialog(props.project)}>
            <Icon name="add" />
            {texts().invite}
          </button>
        </Show>
      }
    >
      <For each={members.latest}>
        {(member) => (
          <li>
            <Avatar user={member.display_name} />
            <span class="grow truncate">
              <span class="strong">{member.display_name}</span>
              <Show when={member.display_name !== member.user}>
                <br />
                <small class="muted">{member.user}</small>
              </Show>
            </span>
            <Show
              when={isOwner() && member.user !== props.project.payer}
              fallback={<span class="muted">{roleName(member.role)}</span>}
            >
              <button
                class="btn"
                aria-label={`${member.display_name}: ${roleName(member.role)}`}
                onClick={(event) =>
                  openMenu(event, member.display_name, memberCommands(props.project, member))
                }
              >
                {roleName(member.role)}
                <Icon name="down" small />
              </button>
            </Show>
          </li>
        )}
      </For>
    </Card>
  );
}

function ProjectLinks(props: { project: Project }) {
  const [links] = createResource(
    () => ({ id: props.project.id, version: linksVersion() }),
    ({ id }) => fetchLinks(id),
  );
  const note = () => {
    if (links.error) return (links.error as Error).message;
    return latestValue(links)?.length === 0 ? texts().noLinks : texts().linksNote;
  };
  return (
    <LinksCard title={texts().links} note={note()} project={props.project} links={latestValue(links) ?? []} />
  );
}

function SettingsCard(props: { project: Project }) {
  const isOwner = () => props.project.role === "owner";
  const isHome = () => props.project.id === "home";
  const openSettings = () =>
    openDialog((close) => <ProjectSettings project={props.project} onClose={close} />);
  const mayHaveOrigin = () => isOwner() && !isHome() && !props.project.private && !props.project.in_place;
  const [origin] = createResource(() => mayHaveOrigin() && props.project.id, loadOrigin);
  return (
    <Card
      title={texts().project}
      note={
        props.project.in_place ? texts().inPlaceNote : isOwner() && isHome() ? texts().homeNote : undefined
      }
    >
      <Show when={!isHome()}>
        <Row text={props.project.name}>
          <button class="btn" onClick={() => rename(props.project)}>
            {texts().rename}
          </button>
        </Row>
      </Show>
      <Show when={isOwner()}>
        <Row text={texts().settings}>
          <button
            class="btn"
            aria-label={featureTexts().people.projectSettings.title(props.project.name)}
            onClick={openSettings}
          >
            {texts().change}
          </button>
        </Row>
      </Show>
      <Show when={mayHaveOrigin() && origin.state === "ready" && origin()}>
        {(origin) => (
          <Row text={texts().moveBackRow(origin().project)}>
            <button class="btn" onClick={() => attempt(() => moveBack(props.project))}>
              {texts().moveBack}
            </button>
          </Row>
        )}
      </Show>
      <Show when={props.project.members > 1 && props.project.payer !== me()?.user}>
        <Row text={texts().leaveRow}>
          <button class="btn danger" onClick={() => leave(props.project)}>
            {texts().leave}
          </button>
        </Row>
      </Show>
      <Show when={isOwner() && !isHome() && !props.project.in_place}>
        <Row text={texts().deleteRow}>
          <button class="btn danger" onClick={() => deleteProject(props.project)}>
            {texts().delete}
          </button>
        </Row>
      </Show>
    </Card>
  );
}

function Row(props: { text: string; children: JSX.Element }) {
  return (
    <li>
      <span class="grow">{props.text}</span>
      {props.children}
    </li>
  );
}

function memberCommands(project: Project, member: Member): Command[] {
  const commands: Command[] = roleOptions()
    .filter(([role]) => role !== member.role)
    .map(([role, name]) => ({ name, icon: ROLE_ICONS[role], run: () => changeRole(project, member, role) }));
  if (member.user !== me()?.user) {
    commands.push({
      name: texts().remove,
      icon: "trash",
      isDangerous: true,
      run: () => remove(project, member),
    });
  }
  return commands;
}

function changeRole(project: Project, { user, display_name: name }: Member, role: Role) {
  confirm({
    title: texts().roleTitle,
    text: texts().roleText[role](name, project.name),
    confirmLabel: texts().roleConfirm,
    run: async () => {
      await api.patch("/api/projects/{project}/members/{user}", {
        params: { project: project.id, user },
        body: { role },
      });
      await loadProjects();
      showToast(texts().roleChanged(name));
    },
  });
}

function remove(project: Project, { user, display_name: name }: Member) {
  confirm({
    title: texts().removeTitle(name),
    text: texts().removeText(name, project.name),
    confirmLabel: texts().remove,
    isDangerous: true,
    run: async () => {
      await api.delete("/api/projects/{project}/members/{user}", { params: { project: project.id, user } });
      await loadProjects();
      showToast(texts().removed(name));
    },
  });
}

function leave(project: Project) {
  confirm({
    title: texts().leaveTitle(project.name),
    text: texts().leaveText,
    confirmLabel: texts().leave,
    isDangerous: true,
    run: async () => {
      await api.delete("/api/projects/{project}/members/{user}", {
        params: { project: project.id, user: me()!.user },
      });
      await loadProjects();
      navigate(pageUrl());
    },
  });
}

function rename(project: Project) {
  openRenameDialog({
    title: texts().renameTitle,
    note: texts().renameNote,
    name: project.name,
    maxLength: 100,
    save: async (name) => {
      await api.patch("/api/projects/{project}", { params: { project: project.id }, body: { name } });
      // The current URL may contain the old name.
      navigate(pageUrl("projects", project.id), { replace: true });
      await loadProjects();
    },
  });
}

/** Loads the folder that a project was made from. Fails if there is no such folder to go back to. */
function loadOrigin(project: string) {
  return api.get("/api/projects/{project}/origin", { params: { project } });
}

async function moveBack(project: Project) {
  // Members and links may have changed since the page was opened.
  const origin = await loadOrigin(project.id);
  const place = displayName(joinPath(origin.project, origin.path)).replaceAll("/", " › ");
  confirm({
    title: texts().moveBackTitle(project.name),
    text: texts().moveBackText(place),
    details: () => <EffectList effects={origin.effects} />,
    confirmLabel: texts().moveBack,
    run: async () => {
      const request = { params: { project: project.id } };
      const moved = await api.post("/api/projects/{project}/move-back", request).catch((problem: Problem) => {
        throw problem.code === "exists" ? new Error(texts().moveBackTaken(place)) : problem;
      });
      navigate(folderUrl(moved.project, moved.path));
      await Promise.all([loadProjects(), loadStars()]);
      showToast(texts().movedBack(project.name));
    },
  });
}

function deleteProject(project: Project) {
  const params = { project: project.id };
  const restore = () => api.post("/api/projects/{project}/restore", { params }).then(loadProjects);
  confirm({
    title: texts().deleteTitle(project.name),
    text: texts().deleteText,
    confirmLabel: texts().delete,
    isDangerous: true,
    run: async () => {
      await api.delete("/api/projects/{project}", { params });
      await loadProjects();
      navigate(pageUrl());
      showToast(texts().deleted(project.name), restore);
    },
  });
}
