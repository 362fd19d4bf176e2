// What one user deleted without a pause.

import { For, Show, createSignal } from "solid-js";
import { iconOf } from "../files/kinds";
import { parentOf, visible } from "../files/paths";
import { placeText } from "../files/places";
import { moment, number, size } from "../format";
import { projectCalled } from "../frame/projects";
import { confirm } from "../parts/confirm";
import { Icon } from "../parts/icon";
import { attempt } from "../parts/messages";
import { me } from "../session/session";
import { language, words } from "../words";
import { purge, restore, type Deletion, type Group } from "./deletions";

const texts = words({
  en: {
    you: (what: string) => `${what} deleted by you`,
    by: (what: string, who: string) => `${what} deleted by ${who}`,
    deleted: (what: string) => `${what} deleted`,
    on: (device: string) => ` on ${device}`,
    files: (n: number) => (n === 1 ? "1 file" : `${number(n)} files`),
    folders: (n: number) => (n === 1 ? "1 folder" : `${number(n)} folders`),
    items: (n: number) => (n === 1 ? "1 item" : `${number(n)} items`),
    from: (place: string) => `from ${place}`,
    undo: "Undo this",
    undoShort: "Undo",
    restore: (name: string) => `Restore ${name}`,
    more: (n: number) => `${number(n)} more`,
    purge: (name: string) => `Delete ${name} for good`,
    purgeAll: "Delete all of this for good",
    forGood: "Delete for good?",
    why: "This also removes its versions. It cannot be undone.",
    button: "Delete for good",
  },
  de: {
    you: (what) => `${what} von dir gelöscht`,
    by: (what, who) => `${what} von ${who} gelöscht`,
    deleted: (what) => `${what} gelöscht`,
    on: (device) => ` auf ${device}`,
    files: (n) => (n === 1 ? "1 Datei" : `${number(n)} Dateien`),
    folders: (n) => `${number(n)} Ordner`,
    items: (n) => (n === 1 ? "1 Element" : `${number(n)} Elemente`),
    from: (place) => `aus ${place}`,
    undo: "Rückgängig machen",
    undoShort: "Zurück",
    restore: (name) => `${name} wiederherstellen`,
    more: (n) => `${number(n)} weitere`,
    purge: (name) => `${name} endgültig löschen`,
    purgeAll: "Alles davon endgültig löschen",
    forGood: "Endgültig löschen?",
    why: "Auch alle Versionen gehen verloren. Das lässt sich nicht rückgängig machen.",
    button: "Endgültig löschen",
  },
});

/** The server names no media type of a deleted file. These are enough for the icons of common ones. */
const types: [RegExp, string][] = [
  [/\.(jpe?g|png|gif|webp|avif|hei[cf]|svg|tiff?)$/i, "image/*"],
  [/\.(mp4|m4v|mov|mkv|webm|avi)$/i, "video/*"],
  [/\.(mp3|m4a|flac|ogg|opus|wav)$/i, "audio/*"],
  [/\.pdf$/i, "application/pdf"],
  [/\.(xlsx?|ods|csv)$/i, "text/csv"],
  [/\.(docx?|odt|txt|md)$/i, "text/plain"],
  [/\.(zip|tar|gz|xz|7z|rar)$/i, "application/zip"],
];
const typeByName = (name: string) => types.find(([ending]) => ending.test(name))?.[1] ?? null;

const shownFirst = 3;
const shownMore = 100;

const may = (role: "owner" | "viewer") => (deletion: Deletion) =>
  projectCalled(deletion.project)?.role === role;

function purgeAfterQuestion(deletions: Deletion[], onPurged: () => void) {
  const question = { title: texts().forGood, text: texts().why, button: texts().button, isDangerous: true };
  confirm({ ...question, run: () => purge(deletions).finally(onPurged) });
}

interface CardProps {
  group: Group;
  /** Runs after something was deleted for good, which causes no event. */
  onPurged: () => void;
}

export function GroupCard(props: CardProps) {
  const [shown, setShown] = createSignal(shownFirst);
  const largest = () => props.group.toSorted((one, other) => weight(other) - weight(one));
  const bytes = () => props.group.reduce((sum, item) => sum + item.size, 0);
  const about = () => [moment(props.group[0].deleted_at), placeOf(props.group), bytes() ? size(bytes()) : ""];
  const restorable = () => props.group.filter((item) => !may("viewer")(item));
  return (
    <section class="card" aria-label={title(props.group)}>
      <header>
        <span
          class="me"
          data-initials={(props.group[0].by.user ?? "?").slice(0, 2).toUpperCase()}
          aria-hidden="true"
        />
        <span class="grow">
          <strong>{title(props.group)}</strong>
          <br />
          <small class="dim">{about().filter(Boolean).join(" · ")}</small>
        </span>
        <Show when={props.group.every(may("owner"))}>
          <button
            class="btn icon"
            aria-label={texts().purgeAll}
            title={texts().purgeAll}
            onClick={() => purgeAfterQuestion(props.group, props.onPurged)}
          >
            <Icon name="trash" />
          </button>
        </Show>
        <Show when={restorable().length > 0}>
          <button class="btn" onClick={() => attempt(() => restore(restorable()))}>
            <Icon name="back" />
            <span class="desk">{texts().undo}</span>
            <span class="phone">{texts().undoShort}</span>
          </button>
        </Show>
      </header>
      <ul>
        <For each={largest().slice(0, shown())}>
          {(item) => <DeletedRow item={item} onPurged={props.onPurged} />}
        </For>
        <Show when={props.group.length > shown()}>
          <li>
            <button class="grow dim" onClick={() => setShown(shown() + shownMore)}>
              {texts().more(props.group.length - shown())}
            </button>
          </li>
        </Show>
      </ul>
    </section>
  );
}

function DeletedRow(props: { item: Deletion; onPurged: () => void }) {
  const kind = () => ({ ...props.item, mime_type: typeByName(props.item.name) });
  const extent = () =>
    props.item.type === "folder" ? texts().items(props.item.items ?? 0) : size(props.item.size);
  return (
    <li>
      <Icon {...iconOf(kind())} />
      <span class="grow clip">
        {visible(props.item.name)} <small class="dim">{texts().from(folderOf(props.item))}</small>
      </span>
      <small class="dim desk">{extent()}</small>
      <Show when={may("owner")(props.item)}>
        <button
          class="btn icon desk purge"
          aria-label={texts().purge(props.item.name)}
          title={texts().button}
          onClick={() => purgeAfterQuestion([props.item], props.onPurged)}
        >
          <Icon name="trash" />
        </button>
      </Show>
      <Show when={!may("viewer")(props.item)}>
        <button
          class="btn icon"
          aria-label={texts().restore(props.item.name)}
          title={texts().restore(props.item.name)}
          onClick={() => attempt(() => restore([props.item]))}
        >
          <Icon name="back" />
        </button>
      </Show>
    </li>
  );
}

/** Folders come first, because they have more than one file. */
function weight(item: Deletion): number {
  return item.type === "folder" ? Number.MAX_SAFE_INTEGER / 2 + (item.items ?? 0) : item.size;
}

/** Returns what was deleted and by whom, such as “214 files deleted by anna on laptop”. */
function title(group: Group): string {
  const folders = group.filter(({ type }) => type === "folder").length;
  const isMixed = folders > 0 && folders < group.length;
  const what = isMixed
    ? texts().items(group.length)
    : folders
      ? texts().folders(folders)
      : texts().files(group.length);
  const { user, device } = group[0].by;
  const place = device ? texts().on(device) : "";
  if (!user) return texts().deleted(what);
  return user === me()?.user && !device ? texts().you(what) : texts().by(what, user + place);
}

/** Returns the last folder that an entry was in. */
function folderOf(item: Deletion): string {
  return visible(parentOf(item.path)).split("/").at(-1) || (projectCalled(item.project)?.name ?? "");
}

/** Returns the folder that had all of them, or the names of the projects. */
function placeOf(group: Group): string {
  const projects = [...new Set(group.map(({ project }) => project))];
  if (projects.length > 1) {
    const names = projects.map((id) => projectCalled(id)?.name ?? id);
    return new Intl.ListFormat(language()).format(names);
  }
  let path = parentOf(group[0].path);
  while (path && !group.every((item) => item.path.startsWith(`${path}/`))) path = parentOf(path);
  // As the place of something in that folder.
  return placeText({ project: projects[0]!, path: `${path}/` });
}
