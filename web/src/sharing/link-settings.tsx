// What a link allows: the rows below it. Each change counts at once.

import { Show, createSignal } from "solid-js";
import type { Link } from "../api/types";
import { until } from "../format";
import { copy } from "../parts/copy";
import { Icon } from "../parts/icon";
import { Pick } from "../parts/pick";
import { words } from "../words";
import { changeLink, daysFromNow, daysUntil, type LinkKind } from "./links";
import { newPassword } from "./password-words";

const texts = words({
  en: {
    can: "They can",
    read: "Look and download",
    upload: "Add files",
    both: "Look, download and add files",
    password: "Password",
    add: "Add one",
    isSet: "Set",
    copy: "Copy the password",
    copied: "Password copied.",
    renew: "New one",
    remove: "Remove the password",
    ends: "Ends",
    never: "Never",
    days: (n: number) => (n === 1 ? "In 1 day" : n === 365 ? "In a year" : `In ${n} days`),
  },
  de: {
    can: "Sie können",
    read: "Ansehen und laden",
    upload: "Dateien ablegen",
    both: "Ansehen, laden und ablegen",
    password: "Passwort",
    add: "Hinzufügen",
    isSet: "Gesetzt",
    copy: "Passwort kopieren",
    copied: "Passwort kopiert.",
    renew: "Neues",
    remove: "Passwort entfernen",
    ends: "Endet",
    never: "Nie",
    days: (n) => (n === 1 ? "In 1 Tag" : n === 365 ? "In einem Jahr" : `In ${n} Tagen`),
  },
});

const ends = [1, 7, 30, 365];

interface SettingsProps {
  link: Link;
  isFolder: boolean;
  /** Runs a change, and shows what it returns. */
  onChange: (change: () => Promise<string | void>) => void;
}

export function LinkSettings(props: SettingsProps) {
  const change = (changes: Parameters<typeof changeLink>[1]) =>
    props.onChange(() => changeLink(props.link, changes));
  const kinds = (): [LinkKind, string][] => [
    ["read", texts().read],
    ["upload", texts().upload],
    ["both", texts().both],
  ];
  /** The present end is one of the choices, whatever it is. */
  const endsNow = () => (props.link.expires ? "now" : "never");
  const choices = (): [string, string][] => [
    ...(props.link.expires ? [["now", until(props.link.expires)] as [string, string]] : []),
    ...ends
      .filter((days) => !props.link.expires || daysUntil(props.link.expires) !== days)
      .map((days): [string, string] => [String(days), texts().days(days)]),
    ["never", texts().never],
  ];

  return (
    <>
      <Show when={props.isFolder}>
        <li>
          <Icon name="eye" />
          <span class="grow">{texts().can}</span>
          <Pick
            label={texts().can}
            value={props.link.kind}
            options={kinds()}
            onPick={(kind) => change({ kind })}
          />
        </li>
      </Show>
      <PasswordRow {...props} />
      <li>
        <Icon name="clock" />
        <span class="grow">{texts().ends}</span>
        <Pick
          label={texts().ends}
          value={endsNow()}
          options={choices()}
          onPick={(end) => change({ expires: end === "never" ? null : daysFromNow(Number(end)) })}
        />
      </li>
    </>
  );
}

function PasswordRow(props: SettingsProps) {
  /** The server keeps only a hash, so it is visible until the dialog closes. */
  const [password, setPassword] = createSignal<string>();

  const set = (next: string | undefined) =>
    props.onChange(async () => {
      await changeLink(props.link, { password: next ?? null });
      setPassword(next);
      if (next && (await copy(next))) return texts().copied;
    });

  return (
    <li>
      <Icon name="lock" />
      <span class="grow">{texts().password}</span>
      <Show
        when={props.link.password}
        fallback={
          <button class="btn quiet" onClick={() => set(newPassword())}>
            {texts().add}
          </button>
        }
      >
        <Show
          when={password()}
          fallback={
            <>
              <span class="small dim">{texts().isSet}</span>
              <button class="btn quiet" onClick={() => set(newPassword())}>
                {texts().renew}
              </button>
            </>
          }
        >
          {(shown) => (
            <button
              class="row copied"
              aria-label={`${texts().copy}: ${shown()}`}
              onClick={() => props.onChange(async () => ((await copy(shown())) ? texts().copied : undefined))}
            >
              {shown()}
              <Icon name="copy" small />
            </button>
          )}
        </Show>
        <button class="btn icon" aria-label={texts().remove} onClick={() => set(undefined)}>
          <Icon name="close" small />
        </button>
      </Show>
    </li>
  );
}
