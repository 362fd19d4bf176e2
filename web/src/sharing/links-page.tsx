// The links that the user has made, in all projects: what they open, how often, and for how long.

import { For, Show, onMount } from "solid-js";
import type { Link } from "../api/types";
import { nameOf, parentOf, visible } from "../files/paths";
import { date, until, when } from "../format";
import { projectCalled } from "../frame/projects";
import { copy } from "../parts/copy";
import { Icon } from "../parts/icon";
import { attempt, report } from "../parts/messages";
import { Empty } from "../parts/states";
import { words } from "../words";
import { addressOf, links, loadLinks } from "./links";
import { openShareDialog } from "./share-dialog";
import "./links.css";

const texts = words({
  en: {
    title: "Links I shared",
    empty: "No links yet",
    how: "Share a file or a folder, and its link is listed here.",
    gone: "Deleted",
    never: "Not opened yet",
    opened: (n: number, last: string) => `Opened ${n === 1 ? "once" : `${n} times`}, last ${last}`,
    ends: (end: string) => `Ends ${end}`,
    lasts: "No end",
    left: (n: number) => (n === 1 ? "1 download left" : `${n} downloads left`),
    password: "Has a password",
    copy: "Copy link",
    copied: (name: string, end?: string | null) =>
      `Copied the link to “${name}”.` + (end ? ` It ends on ${date(end)}.` : ""),
    change: "Change",
  },
  de: {
    title: "Meine Links",
    empty: "Noch keine Links",
    how: "Teile eine Datei oder einen Ordner, dann steht der Link hier.",
    gone: "Gelöscht",
    never: "Noch hat ihn niemand geöffnet",
    opened: (n, last) => `${n === 1 ? "Einmal" : `${n}-mal`} geöffnet, zuletzt ${last}`,
    ends: (end) => `Endet ${end}`,
    lasts: "Ohne Ende",
    left: (n) => (n === 1 ? "Noch 1 Download" : `Noch ${n} Downloads`),
    password: "Mit Passwort",
    copy: "Link kopieren",
    copied: (name, end) => `Link zu „${name}“ kopiert.` + (end ? ` Er gilt bis ${date(end)}.` : ""),
    change: "Ändern",
  },
});

export default function LinksPage() {
  onMount(() => attempt(loadLinks));
  return (
    <>
      <header class="head">
        <h1>{texts().title}</h1>
      </header>
      <Show when={links().length > 0} fallback={<Empty title={texts().empty} text={texts().how} />}>
        <ul class="links">
          <For each={links()}>{(link) => <LinkRow link={link} />}</For>
        </ul>
      </Show>
    </>
  );
}

function LinkRow(props: { link: Link }) {
  const project = () => projectCalled(props.link.project)?.name ?? "";
  const path = () => props.link.path;
  const name = () => (path() === null || path() === undefined ? texts().gone : nameOf(path()!) || project());
  const place = () =>
    [
      project(),
      ...parentOf(path() ?? "")
        .split("/")
        .filter(Boolean),
    ].join(" › ");
  const visits = () => {
    const { opened, last_opened_at } = props.link;
    return last_opened_at ? texts().opened(opened, when(last_opened_at)) : texts().never;
  };

  function change() {
    const { id, project, is_folder } = props.link;
    openShareDialog({ project, path: path()!, name: name(), isFolder: is_folder, linkId: id });
  }

  return (
    <li>
      <Icon
        name={props.link.is_folder ? "folder" : "file"}
        class={props.link.is_folder ? "kind-folder" : "kind-other"}
      />
      <span class="grow">
        <span class="strong clip">{visible(name())}</span> <small class="dim">{visible(place())}</small>
        <br />
        <small class="dim">
          {visits()} · {props.link.expires ? texts().ends(until(props.link.expires)) : texts().lasts}
          {props.link.downloads != null && ` · ${texts().left(props.link.downloads)}`}
        </small>
      </span>
      <Show when={props.link.password}>
        <Icon name="lock" small class="dim" label={texts().password} />
      </Show>
      <Show when={addressOf(props.link)}>
        {(address) => (
          <button
            class="btn icon"
            aria-label={`${texts().copy}: ${name()}`}
            onClick={() =>
              attempt(async () => {
                if (await copy(address())) report(texts().copied(name(), props.link.expires));
              })
            }
          >
            <Icon name="copy" />
          </button>
        )}
      </Show>
      <Show when={typeof path() === "string"}>
        <button class="btn icon" aria-label={`${texts().change}: ${name()}`} onClick={change}>
          <Icon name="settings" />
        </button>
      </Show>
    </li>
  );
}
