import { For, Show, createResource } from "solid-js";
import { call } from "../api/call";
import type { Page, Schemas, User } from "../api/types";
import { size } from "../format";
import { Card } from "../parts/card";
import { openDialog } from "../parts/dialog";
import { Icon } from "../parts/icon";
import { openMenu, type Command } from "../parts/menu";
import { attempt, report } from "../parts/messages";
import { Face } from "../people/face";
import { me } from "../session/session";
import { words } from "../words";
import { NewPassword, NewUser, Quota, RemoveUser } from "./people-dialogs";

type Change = Schemas["UserChange"];

const texts = words({
  en: {
    title: "People",
    add: "Add",
    admin: "Admin",
    disabled: "Disabled",
    leaving: "Being removed",
    used: (used: string, quota?: string) => (quota ? `${used} of ${quota}` : used),
    devices: (n: number) => (n === 1 ? "1 device or app password" : `${n} devices and app passwords`),
    more: (user: string) => `Commands for ${user}`,
    makeAdmin: "Make admin",
    makeUser: "No longer admin",
    quota: "Space",
    password: "New password",
    noCode: "Log in without a code",
    noPasskeys: "Remove passkeys",
    disable: "Disable",
    enable: "Enable",
    remove: "Remove",
    changed: (user: string) => `Changed ${user}`,
  },
  de: {
    title: "Leute",
    add: "Hinzufügen",
    admin: "Admin",
    disabled: "Gesperrt",
    leaving: "Wird entfernt",
    used: (used, quota) => (quota ? `${used} von ${quota}` : used),
    devices: (n) => (n === 1 ? "1 Gerät oder App-Passwort" : `${n} Geräte und App-Passwörter`),
    more: (user) => `Befehle für ${user}`,
    makeAdmin: "Zum Admin machen",
    makeUser: "Nicht mehr Admin",
    quota: "Platz",
    password: "Neues Passwort",
    noCode: "Ohne Code anmelden lassen",
    noPasskeys: "Passkeys entfernen",
    disable: "Sperren",
    enable: "Entsperren",
    remove: "Entfernen",
    changed: (user) => `${user} geändert`,
  },
});

export async function changeUser(user: User, body: Change) {
  await call("PATCH", `/api/users/${encodeURIComponent(user.name)}`, { body });
}

export function PeopleCard() {
  const [people, { refetch }] = createResource(async () => {
    return (await call<Page<User>>("GET", "/api/users", { query: { limit: 1000 } })).items;
  });
  const reload = () => void refetch();
  return (
    <Card
      title={texts().title}
      side={
        <button
          class="btn"
          onClick={() => openDialog((close) => <NewUser onClose={close} onChanged={reload} />)}
        >
          <Icon name="add" />
          {texts().add}
        </button>
      }
    >
      <For each={people.latest}>{(user) => <PersonRow user={user} onChanged={reload} />}</For>
    </Card>
  );
}

function PersonRow(props: { user: User; onChanged: () => void }) {
  const facts = () => {
    const { used, quota, tokens } = props.user;
    return [texts().used(size(used), quota ? size(quota) : undefined), tokens > 0 && texts().devices(tokens)];
  };
  return (
    <li>
      <Face user={props.user.name} />
      <span class="grow">
        <span class="strong">{props.user.name}</span>
        <br />
        <small class="dim">{facts().filter(Boolean).join(" · ")}</small>
      </span>
      <Show when={props.user.server_role === "admin"}>
        <span class="tag">{texts().admin}</span>
      </Show>
      <Show when={props.user.state !== "active"}>
        <span class="tag warn">{texts()[props.user.state as "disabled" | "leaving"]}</span>
      </Show>
      <Show when={props.user.state !== "leaving"}>
        <button
          class="btn icon"
          aria-label={texts().more(props.user.name)}
          onClick={(event) => openMenu(event, props.user.name, commandsFor(props.user, props.onChanged))}
        >
          <Icon name="more" />
        </button>
      </Show>
    </li>
  );
}

function commandsFor(user: User, onChanged: () => void): Command[] {
  const change = (body: Change) => () =>
    attempt(async () => {
      await changeUser(user, body);
      onChanged();
      report(texts().changed(user.name));
    });
  const ask = (Dialog: typeof Quota) => () =>
    openDialog((close) => <Dialog user={user} onClose={close} onChanged={onChanged} />);
  const isAdmin = user.server_role === "admin";
  const isDisabled = user.state === "disabled";
  const all: (Command | false)[] = [
    { name: texts().quota, icon: "jar", run: ask(Quota) },
    { name: texts().password, icon: "lock", run: ask(NewPassword) },
    user.totp && { name: texts().noCode, icon: "phone", run: change({ end_totp: true }) },
    user.passkeys > 0 && { name: texts().noPasskeys, icon: "lock", run: change({ end_passkeys: true }) },
    {
      name: isAdmin ? texts().makeUser : texts().makeAdmin,
      icon: "people",
      run: change({ server_role: isAdmin ? "user" : "admin" }),
    },
    {
      name: isDisabled ? texts().enable : texts().disable,
      icon: isDisabled ? "play" : "pause",
      run: change({ disabled: !isDisabled }),
    },
    { name: texts().remove, icon: "trash", isDangerous: true, run: ask(RemoveUser) },
  ];
  // Admins change their own password in the settings.
  const own = all.slice(0, 1);
  return (user.name === me()!.user ? own : all).filter((command) => command !== false);
}
