// Shows one group of deletions, or of moves to other projects.

import { For, Show, createSignal } from "solid-js";
import { pageUrl } from "../router";
import { iconOf } from "../files/kinds";
import { parentOf, displayName } from "../files/paths";
import { formatLocation } from "../files/locations";
import { formatDateTime, formatSize } from "../format";
import { findProject } from "../layout/projects";
import { confirm } from "../components/confirm";
import { Icon } from "../components/icon";
import { attempt } from "../components/toasts";
import { me } from "../session/session";
import { language } from "../i18n";
import { featureTexts } from "../i18n/features";
import { purge, restore, type Deletion, type Group } from "./deletions";
import { initials, personName } from "../people/names";

const texts = () => featureTexts().deleted.groupCard;

/**
 * The server reports no media type for deleted files. This table supplies the common types, so that they get
 * the right icon.
 */
const MEDIA_TYPES: [RegExp, string][] = [
  [/\.(jpe?g|png|gif|webp|avif|hei[cf]|svg|tiff?)$/i, "image/*"],
  [/\.(mp4|m4v|mov|mkv|webm|avi)$/i, "video/*"],
  [/\.(mp3|m4a|flac|ogg|opus|wav)$/i, "audio/*"],
  [/\.pdf$/i, "application/pdf"],
  [/\.(xlsx?|ods|csv)$/i, "text/csv"],
  [/\.(docx?|odt|txt|md)$/i, "text/plain"],
  [/\.(zip|tar|gz|xz|7z|rar)$/i, "application/zip"],
];
const typeByName = (name: string) => MEDIA_TYPES.find(([extension]) => extension.test(name))?.[1] ?? null;

const INITIAL_ROWS = 3;
const ROWS_PER_CLICK = 100;

const hasRole = (role: "owner" | "viewer") => (deletion: Deletion) =>
  findProject(deletion.project)?.role === role;

/** Members of the project that an entry has moved to find it there, and cannot restore it. */
const isRestorable = (deletion: Deletion) => !hasRole("viewer")(deletion) && !deletion.moved_out?.to;

function confirmPurge(deletions: Deletion[], onPurged: () => void) {
  const options = {
    title: texts().purgeTitle,
    text: deletions[0]!.moved_out ? texts().purgeMovedWarning : texts().purgeWarning,
    confirmLabel: texts().button,
    isDangerous: true,
  };
  confirm({ ...options, run: () => purge(deletions).finally(onPurged) });
}

interface CardProps {
  group: Group;
  /** Called after a permanent deletion, for which the server sends no event. */
  onPurged: () => void;
}

export function GroupCard(props: CardProps) {
  const [rowCount, setRowCount] = createSignal(INITIAL_ROWS);
  const bytes = () => props.group.reduce((sum, item) => sum + item.size, 0);
  const details = () => [
    formatDateTime(props.group[0].deleted_at),
    commonLocation(props.group),
    bytes() ? formatSize(bytes()) : "",
  ];
  const restorable = () => props.group.filter(isRestorable);
  return (
    <section class="card" aria-label={title(props.group)}>
      <header>
        <span
          class="avatar"
          data-initials={initials(personName(props.group[0].by.user ?? "?"))}
          aria-hidden="true"
        />
        <span class="grow">
          <strong>{title(props.group)}</strong>
          <br />
          <small class="muted">{details().filter(Boolean).join(" · ")}</small>
        </span>
        <Show when={props.group.every(hasRole("owner"))}>
          <button
            class="btn icon"
            aria-label={texts().purgeAll}
            title={texts().purgeAll}
            onClick={() => confirmPurge(props.group, props.onPurged)}
          >
            <Icon name="trash" />
          </button>
        </Show>
        <Show when={restorable().length > 0}>
          <button class="btn" onClick={() => attempt(() => restore(restorable()))}>
            <Icon name="back" />
            {/* Restoring does not undo a move, because the files also stay in the other project. */}
            <Show when={!props.group[0].moved_out} fallback={texts().restoreAll}>
              <span class="desktop-only">{texts().undo}</span>
              <span class="phone-only">{texts().undoShort}</span>
            </Show>
          </button>
        </Show>
      </header>
      <ul>
        <For each={props.group.slice(0, rowCount())}>
          {(item) => <DeletedRow item={item} onPurged={props.onPurged} />}
        </For>
        <Show when={props.group.length > rowCount()}>
          <li>
            <button class="grow muted" onClick={() => setRowCount(rowCount() + ROWS_PER_CLICK)}>
              {texts().more(props.group.length - rowCount())}
            </button>
          </li>
        </Show>
      </ul>
    </section>
  );
}

function DeletedRow(props: { item: Deletion; onPurged: () => void }) {
  const kind = () => ({ ...props.item, mime_type: typeByName(props.item.name) });
  const sizeText = () =>
    props.item.type === "folder" ? texts().items(props.item.items ?? 0) : formatSize(props.item.size);
  return (
    <li>
      <Icon {...iconOf(kind())} />
      <span class="grow truncate">
        {displayName(props.item.name)}{" "}
        <small class="muted">{texts().from(folderOf(props.item), newFolder(props.item)?.[0])}</small>
      </span>
      <small class="muted desktop-only">{sizeText()}</small>
      <Show when={hasRole("owner")(props.item)}>
        <button
          class="btn icon desktop-only purge"
          aria-label={texts().purge(props.item.name)}
          title={texts().button}
          onClick={() => confirmPurge([props.item], props.onPurged)}
        >
          <Icon name="trash" />
        </button>
      </Show>
      <Show when={newFolder(props.item)}>
        {(folder) => (
          <a
            class="btn icon"
            href={pageUrl("p", ...folder())}
            aria-label={texts().show(props.item.name, folder()[0]!)}
            title={texts().show(props.item.name, folder()[0]!)}
          >
            <Icon name="right" />
          </a>
        )}
      </Show>
      <Show when={isRestorable(props.item)}>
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

/** Returns what was deleted and by whom, such as “214 files deleted by anna on laptop”. */
function title(group: Group): string {
  const folders = group.filter(({ type }) => type === "folder").length;
  const isMixed = folders > 0 && folders < group.length;
  const countText = isMixed
    ? texts().items(group.length)
    : folders
      ? texts().folders(folders)
      : texts().files(group.length);
  const { user, device } = group[0].by;
  const deviceText = device ? texts().on(device) : "";
  const titles = group[0].moved_out ? texts().moved : texts().deleted;
  if (!user) return titles.anonymous(countText);
  return user === me()?.user && !device
    ? titles.you(countText)
    : titles.by(countText, personName(user) + deviceText);
}

/** Returns the project and path segments of the folder that shows a moved entry, if the user can open it. */
function newFolder({ type, moved_out }: Deletion): string[] | undefined {
  const address = moved_out?.to;
  if (!address) return undefined;
  // The address is only the project if the entry has left that project again.
  return (type === "folder" ? address : parentOf(address) || address).split("/");
}

/** Returns the name of the folder that contained an entry. */
function folderOf(item: Deletion): string {
  return displayName(parentOf(item.path)).split("/").at(-1) || (findProject(item.project)?.name ?? "");
}

/** Returns the deepest folder that contained all entries, or the project names if there are several. */
function commonLocation(group: Group): string {
  const projects = [...new Set(group.map(({ project }) => project))];
  if (projects.length > 1) {
    const names = projects.map((id) => findProject(id)?.name ?? id);
    return new Intl.ListFormat(language()).format(names);
  }
  let path = parentOf(group[0].path);
  while (path && !group.every((item) => item.path.startsWith(`${path}/`))) path = parentOf(path);
  // The trailing slash makes this a path inside the folder.
  return formatLocation({ project: projects[0]!, path: `${path}/` });
}
