// Invites people to a project: existing users by name, and everyone else with a link.

import { For, Show, createResource, createSignal } from "solid-js";
import { api } from "../api/client";
import type { Project, Role } from "../api/types";
import { copyToClipboard } from "../components/clipboard";
import { Dialog } from "../components/dialog";
import { Field } from "../components/field";
import { Icon } from "../components/icon";
import { Select } from "../components/select";
import { featureTexts } from "../i18n";
import { absoluteUrl } from "../sharing/address";
import { AddressWarning } from "../sharing/address-warning";
import { roleOptions } from "./roles";

const texts = () => featureTexts().people.inviteDialog;

export function InviteDialog(props: { project: Project; onClose: () => void }) {
  const [role, setRole] = createSignal<Role>("editor");
  const [username, setUsername] = createSignal("");
  const [status, setStatus] = createSignal<{ text: string; link?: string; isProblem?: boolean }>();
  const [suggestions] = createResource(username, async (q) => {
    if (!q) return [];
    return (await api.get("/api/people", { query: { q } })).items;
  });

  async function runWithStatus(change: () => Promise<{ text: string; link?: string }>) {
    try {
      setStatus(await change());
    } catch (error) {
      setStatus({ text: (error as Error).message, isProblem: true });
    }
  }

  function add(event: SubmitEvent) {
    event.preventDefault();
    const user = username().trim();
    void runWithStatus(async () => {
      await api.post("/api/projects/{project}/members", {
        params: { project: props.project.id },
        body: { user, role: role() },
      });
      setUsername("");
      return { text: texts().added(user) };
    });
  }

  const invite = () =>
    runWithStatus(async () => {
      const params = { project: props.project.id };
      const created = await api.post("/api/projects/{project}/invites", { params, body: { role: role() } });
      const link = absoluteUrl(created.link);
      return (await copyToClipboard(link)) ? { text: texts().copied } : { text: texts().made, link };
    });

  return (
    <Dialog title={texts().title(props.project.name)} onClose={props.onClose}>
      <form class="stack" onSubmit={add}>
        <div class="row">
          <span class="grow strong">{texts().role}</span>
          <Select label={texts().role} value={role()} options={roleOptions()} onChange={setRole} />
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
          <button class="btn cta">{texts().add}</button>
        </div>
        <datalist id="people">
          <For each={suggestions.latest}>{({ name }) => <option value={name} />}</For>
        </datalist>
      </form>
      <p class="small muted">{texts().or}</p>
      <button class="btn wide" onClick={invite}>
        <Icon name="link" />
        {texts().create}
      </button>
      <p class="small" classList={{ danger: status()?.isProblem }} role="status">
        {status()?.text}
        <Show when={status()?.link}>
          <input class="input" readonly aria-label={texts().create} value={status()!.link} />
        </Show>
      </p>
      <AddressWarning />
    </Dialog>
  );
}
