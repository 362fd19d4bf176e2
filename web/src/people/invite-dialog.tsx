// Invites people to a project: existing users by name, and everyone else with a link. To share a single
// folder, the dialog first turns it into a project.

import { For, Show, createResource, createSignal } from "solid-js";
import { folderUrl, navigate } from "../router";
import { api, type Problem } from "../api/client";
import type { Project, Role } from "../api/types";
import { copyToClipboard } from "../components/clipboard";
import { Dialog, openDialog } from "../components/dialog";
import { Field } from "../components/field";
import { Icon } from "../components/icon";
import { latestValue } from "../components/latest-value";
import { Select } from "../components/select";
import { featureTexts } from "../i18n/features";
import { absoluteUrl } from "../sharing/address";
import { AddressWarning } from "../sharing/address-warning";
import { createReaders } from "../sharing/create-readers";
import { reloadReaders } from "../sharing/readers";
import { Invitations } from "./invitations";
import { roleName, roleOptions } from "./roles";
import { displayName, nameOf } from "../files/paths";
import { loadProjects } from "../layout/projects";
import { loadStars } from "../starred/stars";
import { loadMembers } from "./names";

const texts = () => featureTexts().people.inviteDialog;

/** Opens the dialog for the folder at `path`, or for the whole project if the path is empty. */
export function openInviteDialog(project: Project, path = "") {
  openDialog((close) => <InviteDialog project={project} path={path} onClose={close} />);
}

async function findPeople(q: string) {
  return q ? (await api.get("/api/people", { query: { q } })).items : [];
}

interface Status {
  text: string;
  /** The invitation that the text is about. */
  inviteId?: string;
  /** The invitation's URL, if it could not be copied. */
  link?: string;
  isProblem?: boolean;
}

function InviteDialog(props: { project: Project; path: string; onClose: () => void }) {
  /** The project that the folder has become. */
  const [newProject, setNewProject] = createSignal<Project>();
  const project = () => newProject() ?? props.project;
  const isFolder = () => props.path !== "" && !newProject();
  const [isBusy, setBusy] = createSignal(false);
  const [role, setRole] = createSignal<Role>("editor");
  const [username, setUsername] = createSignal("");
  const [status, setStatus] = createSignal<Status>();
  const [suggestions] = createResource(username, findPeople);
  const { readers } = createReaders(() => (isFolder() ? undefined : { project: project().id, path: "" }));

  function changeRole(role: Role) {
    setRole(role);
    // The invitation that was copied keeps its role.
    if (status()?.inviteId) setStatus(undefined);
  }

  async function runWithStatus(change: () => Promise<Status>) {
    setBusy(true);
    try {
      setStatus(await change());
    } catch (error) {
      setStatus({ text: (error as Error).message, isProblem: true });
    }
    setBusy(false);
  }

  /**
   * Returns the ID of the project to invite people to, which the first call creates from the folder. `query`
   * names the next step, so that the server checks it, and asks for the password, before the folder moves.
   */
  async function ensureProject(query: { for_user: string } | { for_invite: true }): Promise<string> {
    if (!isFolder()) return project().id;
    setStatus({ text: texts().moving });
    const request = { params: { project: props.project.id }, query, body: { path: props.path } };
    const hasQuota = props.project.quota != null;
    const created = await api.post("/api/projects/{project}/split", request).catch((problem: Problem) => {
      if (problem.code === "recent-login-required") throw new Error(texts().needsLogin);
      if (problem.code === "unsupported") throw new Error(texts().published);
      if (problem.code === "locked" && problem.params.name)
        throw new Error(texts().locked(displayName(problem.params.name)));
      if (problem.code === "locked" || problem.code === "conflict") throw new Error(texts().busy);
      throw problem.code === "denied" && hasQuota ? new Error(texts().adminsOnly) : problem;
    });
    setNewProject(created);
    await Promise.all([loadProjects(), loadStars()]);
    navigate(folderUrl(created.name, ""));
    return created.id;
  }

  /** Adds the person in the input. The name is checked first, so that a typo does not move the folder. */
  async function addPerson() {
    const typed = username().trim();
    const [people, members] = await Promise.all([findPeople(typed), loadMembers(project().id)]);
    const person =
      people.find(({ name }) => name === typed) ??
      people.find(({ name }) => name.toLowerCase() === typed.toLowerCase());
    if (!person) throw new Error(texts().unknown(typed));
    const current = members.find(({ user }) => user === person.name)?.role;
    if (current && (current !== "viewer" || role() === "viewer"))
      return { text: texts().hasAccess(person.display_name, project().name, current !== "viewer") };
    try {
      const params = { project: await ensureProject({ for_user: person.name }) };
      const request = { params, body: { user: person.name, role: role() } };
      if (current) await api.patch("/api/projects/{project}/members", request);
      else await api.post("/api/projects/{project}/members", request);
    } catch (error) {
      throw (error as Problem).code === "denied" ? new Error(texts().needsLink(person.display_name)) : error;
    }
    setUsername("");
    await loadProjects();
    return { text: texts().added(person.display_name) };
  }

  function add(event: SubmitEvent) {
    event.preventDefault();
    void runWithStatus(addPerson);
  }

  const invite = () =>
    runWithStatus(async () => {
      const params = { project: await ensureProject({ for_invite: true }) };
      const created = await api.post("/api/projects/{project}/invites", { params, body: { role: role() } });
      reloadReaders();

      const [link, inviteId, name] = [absoluteUrl(created.link), created.id, roleName(created.role)];
      const isCopied = await copyToClipboard(link);
      return isCopied
        ? { text: texts().copied(name), inviteId }
        : { text: texts().made(name), inviteId, link };
    });

  return (
    <Dialog
      title={isFolder() ? texts().folderTitle(nameOf(props.path)) : texts().title(project().name)}
      onClose={props.onClose}
    >
      <Show when={isFolder()} fallback={<p class="muted">{texts().everything(project().name)}</p>}>
        <p>{texts().becomesProject(props.project.name)}</p>
        <ul class="detail-list small muted">
          <li>
            <Icon name="people" small />
            <span class="grow">{texts().keepsAccess(props.project.name)}</span>
          </li>
          <li>
            <Icon name="link" small />
            <span class="grow">{texts().links}</span>
          </li>
          <li>
            <Icon name="laptop" small />
            <span class="grow">{texts().devices(props.project.name)}</span>
          </li>
          <li>
            <Icon name="back" small />
            <span class="grow">{texts().history(props.project.name)}</span>
          </li>
          <li>
            <Icon name="move" small />
            <span class="grow">{texts().moveBack}</span>
          </li>
        </ul>
      </Show>
      <form class="stack" onSubmit={add}>
        <div class="row">
          <span class="grow strong">{texts().role}</span>
          <Select label={texts().role} value={role()} options={roleOptions()} onChange={changeRole} />
        </div>
        <div class="row last">
          <div class="grow">
            <Field
              label={texts().name}
              name="user"
              value={username()}
              onInput={(event) => setUsername(event.currentTarget.value)}
              list="people"
              autocomplete="off"
              autocapitalize="none"
              autofocus
              required
            />
          </div>
          <button class="btn cta" disabled={isBusy()}>
            {isFolder() ? texts().share : texts().add}
          </button>
        </div>
        <datalist id="people">
          <For each={latestValue(suggestions)}>
            {(person) => <option value={person.name}>{person.display_name}</option>}
          </For>
        </datalist>
      </form>
      <p class="small muted">{texts().or}</p>
      <button class="btn wide" disabled={isBusy()} onClick={invite}>
        <Icon name="link" />
        {texts().create}
      </button>
      <p class="small" classList={{ danger: status()?.isProblem }} role="status">
        {status()?.text}
        <Show when={status()?.link}>
          <input class="input" readonly aria-label={texts().create} value={status()!.link} />
        </Show>
      </p>
      <ul class="detail-list" aria-label={featureTexts().people.invitations.list}>
        <Invitations
          project={project()}
          invites={readers()?.invites}
          onWithdrawn={({ id }) => id === status()?.inviteId && setStatus(undefined)}
        />
      </ul>
      <AddressWarning />
    </Dialog>
  );
}
