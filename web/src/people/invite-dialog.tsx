// Brings people into a project: users of this server by their name, and all others by a link.

import { For, Show, createResource, createSignal } from "solid-js";
import { base } from "../address";
import { call, ofProject } from "../api/call";
import type { Project, Role } from "../api/types";
import { copy } from "../parts/copy";
import { Dialog } from "../parts/dialog";
import { Field } from "../parts/field";
import { Icon } from "../parts/icon";
import { Pick } from "../parts/pick";
import { words } from "../words";
import { roles } from "./roles";

const texts = words({
  en: {
    title: (project: string) => `Invite someone to ${project}`,
    role: "They",
    name: "Name of a user",
    add: "Add",
    added: (user: string) => `${user} is in the project now.`,
    or: "Or send a link. It is for one person, also without an account, and lasts 7 days.",
    make: "Copy invitation link",
    copied: "Link copied. Send it to the person whom you invite.",
    made: "Send this link to the person whom you invite:",
  },
  de: {
    title: (project) => `Jemanden zu ${project} einladen`,
    role: "Die Person",
    name: "Name des Benutzers",
    add: "Hinzufügen",
    added: (user) => `${user} ist jetzt im Projekt.`,
    or: "Oder schicke einen Link. Er gilt 7 Tage für eine Person, auch ohne Konto.",
    make: "Einladungslink kopieren",
    copied: "Link kopiert. Schicke ihn der Person, die du einlädst.",
    made: "Schicke diesen Link der Person, die du einlädst:",
  },
});

export function InviteDialog(props: { project: Project; onClose: () => void }) {
  const [role, setRole] = createSignal<Role>("editor");
  const [typed, setTyped] = createSignal("");
  const [said, setSaid] = createSignal<{ text: string; link?: string; isProblem?: boolean }>();
  const [found] = createResource(typed, async (q) => {
    if (!q) return [];
    return (await call<{ items: { name: string }[] }>("GET", "/api/people", { query: { q } })).items;
  });

  async function attempt(change: () => Promise<{ text: string; link?: string }>) {
    try {
      setSaid(await change());
    } catch (error) {
      setSaid({ text: (error as Error).message, isProblem: true });
    }
  }

  function add(event: SubmitEvent) {
    event.preventDefault();
    const user = typed().trim();
    void attempt(async () => {
      await call("POST", ofProject(props.project.id, "members"), { body: { user, role: role() } });
      setTyped("");
      return { text: texts().added(user) };
    });
  }

  const invite = () =>
    attempt(async () => {
      const path = ofProject(props.project.id, "invites");
      const made = await call<{ link: string }>("POST", path, { body: { role: role() } });
      const link = made.link.startsWith("/") ? location.origin + base + made.link : made.link;
      return (await copy(link)) ? { text: texts().copied } : { text: texts().made, link };
    });

  return (
    <Dialog title={texts().title(props.project.name)} onClose={props.onClose}>
      <form class="stack" onSubmit={add}>
        <div class="row">
          <span class="grow strong">{texts().role}</span>
          <Pick label={texts().role} value={role()} options={roles()} onPick={setRole} />
        </div>
        <div class="row last">
          <div class="grow">
            <Field
              label={texts().name}
              name="user"
              value={typed()}
              onInput={(event) => setTyped(event.currentTarget.value)}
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
          <For each={found.latest}>{({ name }) => <option value={name} />}</For>
        </datalist>
      </form>
      <p class="small dim">{texts().or}</p>
      <button class="btn wide" onClick={invite}>
        <Icon name="link" />
        {texts().make}
      </button>
      <p class="small" classList={{ bad: said()?.isProblem }} role="status">
        {said()?.text}
        <Show when={said()?.link}>
          <input class="input" readonly aria-label={texts().make} value={said()!.link} />
        </Show>
      </p>
    </Dialog>
  );
}
