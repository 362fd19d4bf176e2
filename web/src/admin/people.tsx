import { For, Show } from "solid-js";
import type { Schemas, User } from "../api/types";
import { formatSize } from "../format";
import { Card } from "../components/card";
import { openDialog } from "../components/dialog";
import { Icon } from "../components/icon";
import { openMenu, type Command } from "../components/menu";
import { attempt, showToast } from "../components/toasts";
import { Avatar } from "../people/avatar";
import { me } from "../session/session";
import { featureTexts } from "../i18n/features";
import {
  changeUser,
  ResetPasswordDialog,
  NewUserDialog,
  QuotaDialog,
  RemoveUserDialog,
} from "./people-dialogs";
import { confirm } from "../components/confirm";

type Change = Schemas["UserChange"];

const texts = () => featureTexts().admin.people;

export function PeopleCard(props: { people: User[]; onChanged: () => void }) {
  return (
    <Card
      title={texts().title}
      action={
        <button
          class="btn"
          onClick={() => openDialog((close) => <NewUserDialog onClose={close} onChanged={props.onChanged} />)}
        >
          <Icon name="add" />
          {texts().add}
        </button>
      }
    >
      <For each={props.people}>{(user) => <PersonRow user={user} onChanged={props.onChanged} />}</For>
    </Card>
  );
}

function PersonRow(props: { user: User; onChanged: () => void }) {
  const details = () => {
    const { name, used, quota, tokens } = props.user;
    return [
      name !== props.user.display_name && name,
      texts().used(formatSize(used), quota ? formatSize(quota) : undefined),
      tokens > 0 && texts().devices(tokens),
    ];
  };
  return (
    <li>
      <Avatar user={props.user.display_name} />
      <span class="grow">
        <span class="strong">{props.user.display_name}</span>
        <br />
        <small class="muted">{details().filter(Boolean).join(" · ")}</small>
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
  async function apply(body: Change) {
    await changeUser(user, body);
    onChanged();
    showToast(texts().changed(user.name));
  }
  const change = (body: Change) => () => attempt(() => apply(body));
  const ask = (action: "makeAdmin" | "makeUser" | "disable", body: Change) => () =>
    confirm({
      title: `${texts()[action]}?`,
      text: texts().effects[action](user.display_name),
      confirmLabel: texts()[action],
      run: () => apply(body),
    });
  const open = (Dialog: typeof QuotaDialog) => () =>
    openDialog((close) => <Dialog user={user} onClose={close} onChanged={onChanged} />);
  const isAdmin = user.server_role === "admin";
  const isDisabled = user.state === "disabled";
  const allCommands: (Command | false)[] = [
    { name: texts().quota, icon: "jar", run: open(QuotaDialog) },
    { name: texts().password, icon: "lock", run: open(ResetPasswordDialog) },
    user.totp && { name: texts().noCode, icon: "phone", run: change({ remove_totp: true }) },
    user.passkeys > 0 && { name: texts().noPasskeys, icon: "lock", run: change({ remove_passkeys: true }) },
    {
      name: isAdmin ? texts().makeUser : texts().makeAdmin,
      icon: "people",
      run: isAdmin ? ask("makeUser", { server_role: "user" }) : ask("makeAdmin", { server_role: "admin" }),
    },
    {
      name: isDisabled ? texts().enable : texts().disable,
      icon: isDisabled ? "play" : "pause",
      run: isDisabled ? change({ disabled: false }) : ask("disable", { disabled: true }),
    },
    { name: texts().remove, icon: "trash", isDangerous: true, run: open(RemoveUserDialog) },
  ];
  // Admins can change only the quota of their own account here. They change their password in the settings.
  const selfCommands = allCommands.slice(0, 1);
  return (user.name === me()!.user ? selfCommands : allCommands).filter((command) => command !== false);
}
