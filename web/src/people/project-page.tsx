// A project's members, invitations, name, settings and share links. Every change of rights asks for confirmation.

import { For, Show, createEffect, createResource, type JSX } from "solid-js";
import { folderUrl, navigate, pageUrl, route } from "../router";
import { api, type Problem } from "../api/client";
import type { Invite, Member, Project, Readers, Role } from "../api/types";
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
import { fetchInactiveLinks } from "../sharing/links";
import { EffectList } from "../sharing/moves";
import { createReaders } from "../sharing/create-readers";
import { readersVersion, reloadReaders } from "../sharing/readers";
import { loadStars } from "../starred/stars";
import { featureTexts } from "../i18n/features";
import { Avatar } from "./avatar";
import { EarlierReaders } from "./earlier-readers";
import { Invitations } from "./invitations";
import { openInviteDialog } from "./invite-dialog";
import { ProjectSettings } from "./project-settings";
import { openRenameDialog } from "./rename-dialog";
import { memberRole, roleOptions } from "./roles";

const texts = () => featureTexts().people.projectPage;

const ROLE_ICONS = { owner: "people", editor: "pencil", viewer: "eye" } as const;
const ROLE_RANKS = { viewer: 0, editor: 1, owner: 2 };

export default function ProjectPage() {
  const current = () => findProject(route().segments[1] ?? "");
  createEffect(() => (document.title = `${current()?.name ?? texts().project} · Larder`));
  const { readers, error } = createReaders(() => current() && { project: current()!.id, path: "" });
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
              <MembersCard project={project()} readers={readers()} error={error()} />
              <SettingsCard project={project()} readers={readers()} />
              <ProjectLinks project={project()} readers={readers()} error={error()} />
            </div>
          </div>
        </>
      )}
    </Show>
  );
}

interface CardProps {
  project: Project;
  readers: Readers | undefined;
  /** Why the readers are unknown. */
  error?: Error;
}

function MembersCard(props: CardProps) {
  const isOwner = () => props.project.role === "owner";
  const note = () => (props.project.private ? featureTexts().people.members.private : texts().membersNote);
  return (
    <Card
      title={texts().members}
      note={props.error?.message ?? note()}
      action={
        <Show when={isOwner() && !props.project.private}>
          <button class="btn" onClick={() => openInviteDialog(props.project)}>
            <Icon name="add" />
            {texts().invite}
          </button>
        </Show>
      }
    >
      <For each={props.readers?.members}>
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
              fallback={<span class="muted">{memberRole(member)}</span>}
            >
              <button
                class="btn"
                aria-label={`${member.display_name}: ${memberRole(member)}`}
                onClick={(event) =>
                  openMenu(
                    event,
                    member.display_name,
                    memberCommands(props.project, member, props.readers!.invites),
                  )
                }
              >
                {memberRole(member)}
                <Icon name="down" small />
              </button>
            </Show>
          </li>
        )}
      </For>
      <Invitations project={props.project} invites={props.readers?.invites} />
      <EarlierReaders users={props.readers?.earlier_readers} />
    </Card>
  );
}

function ProjectLinks(props: CardProps) {
  const [inactive] = createResource(
    () => ({ id: props.project.id, version: readersVersion() }),
    ({ id }) => fetchInactiveLinks(id),
  );
  const links = () => [...(props.readers?.links ?? []), ...(latestValue(inactive) ?? [])];
  const note = () => {
    const error: Error | undefined = props.error ?? inactive.error;
    if (error) return error.message;
    return props.readers?.links.length === 0 ? texts().noLinks : texts().linksNote;
  };
  return <LinksCard title={texts().links} note={note()} project={props.project} links={links()} />;
}

function SettingsCard(props: CardProps) {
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
          <button class="btn danger" onClick={() => leave(props.project, props.readers?.invites ?? [])}>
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

function memberCommands(project: Project, member: Member, invites: Invite[]): Command[] {
  const commands: Command[] = roleOptions()
    .filter(([role]) => role !== member.role)
    .map(([role, name]) => ({
      name,
      icon: ROLE_ICONS[role],
      run: () => changeRole(project, member, role, invites),
    }));
  if (member.user !== me()?.user) {
    commands.push({
      name: texts().remove,
      icon: "trash",
      isDangerous: true,
      run: () => remove(project, member, invites),
    });
  }
  return commands;
}

/** Adds to a question that the server withdraws invitations, with which the person could get back in. */
function withInvites(text: string, withdrawn: Invite[]): string {
  return withdrawn.length > 0 ? `${text} ${texts().withdrawsInvites(withdrawn.length)}` : text;
}

async function reloadMembers() {
  await loadProjects();
  reloadReaders();
}

function changeRole(project: Project, member: Member, role: Role, invites: Invite[]) {
  const { user, display_name: name } = member;
  const isHigher = (other: { role: Role }) => ROLE_RANKS[other.role] > ROLE_RANKS[role];
  confirm({
    title: texts().roleTitle,
    text: withInvites(
      texts().roleText[role](name, project.name),
      isHigher(member) ? invites.filter(isHigher) : [],
    ),
    confirmLabel: texts().roleConfirm,
    run: async () => {
      await api.patch("/api/projects/{project}/members/{user}", {
        params: { project: project.id, user },
        body: { role },
      });
      await reloadMembers();
      showToast(texts().roleChanged(name));
    },
  });
}

function remove(project: Project, { user, display_name: name }: Member, invites: Invite[]) {
  confirm({
    title: texts().removeTitle(name),
    text: withInvites(texts().removeText(name, project.name), invites),
    confirmLabel: texts().remove,
    isDangerous: true,
    run: async () => {
      await api.delete("/api/projects/{project}/members/{user}", { params: { project: project.id, user } });
      await reloadMembers();
      showToast(texts().removed(name));
    },
  });
}

function leave(project: Project, invites: Invite[]) {
  confirm({
    title: texts().leaveTitle(project.name),
    text: withInvites(texts().leaveText, invites),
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
