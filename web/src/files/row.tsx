// One row of a file list.

import { Show, createMemo, onMount, untrack } from "solid-js";
import { folderUrl } from "../router";
import type { Entry } from "../api/types";
import { formatExactTime, formatSize, formatRelativeTime } from "../format";
import { Icon } from "../components/icon";
import { me } from "../session/session";
import { coreTexts } from "../i18n";
import { Badges } from "../sharing/badges";
import type { Drag } from "./drag";
import type { Folder } from "./folder";
import { onLongPress } from "./long-press";
import { escapeControlChars, projectOf, splitEnding, stemLength, displayName } from "./paths";
import type { Selection } from "./selection";
import { Thumbnail } from "./thumbnail";
import { LocationCell, hostDeviceText } from "./location-cell";
import { personName } from "../people/names";

const texts = () => coreTexts().files.row;

/** The callbacks and state that a row needs from its page. */
export interface RowActions {
  onOpen: (entry: Entry) => void;
  onMenu: (event: MouseEvent, entry: Entry) => void;
  /** The ID of the entry being renamed. */
  renaming: string | undefined;
  onRename: (entry: Entry, name: string | undefined) => void;
  /** Returns a row's secondary text, such as its location in a list that spans folders. */
  subtitleOf?: (entry: Entry) => string;
  /** Returns true for an entry in a snapshot that no longer exists. */
  isGone?: (entry: Entry) => boolean;
}

/** State shared by all rows. It is passed as one prop, because spreading it would slow down every row. */
export interface RowList extends RowActions {
  folder: Folder;
  selection: Selection;
  drag: Drag;
}

export function Row(props: { list: RowList; index: number }) {
  return (
    <Show
      when={props.list.folder.row(props.index)}
      fallback={<div class="file-row skeleton" role="row" aria-rowindex={props.index + 2} />}
    >
      {(entry) => <EntryRow list={props.list} index={props.index} entry={entry()} />}
    </Show>
  );
}

function EntryRow(props: { list: RowList; index: number; entry: Entry }) {
  const [list, index] = untrack(() => [props.list, props.index]);
  const drop = list.drag.rowHandlers(() => (props.entry.type === "folder" ? props.entry : undefined));
  const changed = createMemo(() => formatRelativeTime(props.entry.modified_at));
  const sizeLabel = createMemo(() => formatEntrySize(props.entry));
  const isSelected = () => list.selection.has(props.entry.id);
  const isActive = () => list.selection.active() === index;

  function onClick(event: MouseEvent) {
    // Links, buttons and inputs handle their own clicks.
    if ((event.target as Element).closest("a, button, input")) return;
    // Touch has no double click and no Ctrl key.
    const isTap = (event as PointerEvent).pointerType === "touch";
    if (isTap && list.selection.selected().size === 0) list.onOpen(props.entry);
    else if (event.shiftKey) void list.selection.extendTo(index);
    else if (isTap || event.ctrlKey || event.metaKey) list.selection.toggle(index);
    else list.selection.selectOnly(index);
  }

  return (
    <div
      id={`row-${index}`}
      class="file-row"
      classList={{
        selected: isSelected(),
        active: isActive(),
        gone: list.isGone?.(props.entry),
        target: list.drag.targetKey() === props.entry.id,
      }}
      role="row"
      aria-rowindex={index + 2}
      aria-selected={isSelected()}
      draggable={list.renaming !== props.entry.id}
      onClick={onClick}
      onPointerDown={(event) => onLongPress(event, () => isSelected() || list.selection.toggle(index))}
      onDblClick={(event) => !(event.target as Element).closest("button, input") && list.onOpen(props.entry)}
      onContextMenu={(event) => {
        if (!isSelected()) list.selection.selectOnly(index);
        list.onMenu(event, props.entry);
      }}
      onDragStart={(event) => {
        if (!isSelected()) list.selection.selectOnly(index);
        list.drag.start(event, list.selection.entries());
      }}
      onDragOver={drop.onDragOver}
      onDragLeave={drop.onDragLeave}
      onDrop={drop.onDrop}
    >
      <span role="gridcell">
        <button
          class="check"
          classList={{ on: isSelected() }}
          role="checkbox"
          aria-checked={isSelected()}
          aria-label={texts().select(props.entry.name)}
          tabindex="-1"
          onClick={(event) =>
            event.shiftKey ? void list.selection.extendTo(index) : list.selection.toggle(index)
          }
        >
          <Icon name="check" small />
        </button>
      </span>
      <span class="file-icon" role="gridcell">
        <Thumbnail folder={list.folder.params()} entry={props.entry} size={64} />
      </span>
      <span class="name-cell" role="gridcell">
        <Show
          when={list.renaming === props.entry.id}
          fallback={<Name list={list} index={index} entry={props.entry} />}
        >
          <RenameInput name={props.entry.name} onDone={(name) => list.onRename(props.entry, name)} />
        </Show>
        <small class="muted phone-only truncate">
          {[list.subtitleOf?.(props.entry), changed(), sizeLabel(), hostDeviceText(props.entry)]
            .filter(Boolean)
            .join(" · ")}
        </small>
      </span>
      <LocationCell entry={props.entry} isPast={!!list.folder.params().at} />
      <span
        class="num muted desktop-only"
        role="gridcell"
        onMouseEnter={(event) => (event.currentTarget.title = formatExactTime(props.entry.modified_at))}
      >
        {changed()}
      </span>
      <span class="num muted desktop-only" role="gridcell">
        {sizeLabel()}
      </span>
      <span class="more" role="gridcell">
        <button
          class="btn icon"
          tabindex="-1"
          aria-label={texts().more(props.entry.name)}
          onClick={(event) => {
            if (!isSelected()) list.selection.selectOnly(index, false);
            list.onMenu(event, props.entry);
          }}
        >
          <Icon name="more" />
        </button>
      </span>
    </div>
  );
}

function Name(props: { list: RowList; index: number; entry: Entry }) {
  const [list, index] = untrack(() => [props.list, props.index]);
  const project = () => projectOf(props.entry, list.folder.params().project);
  const href = () => folderUrl(project(), props.entry.path, list.folder.params().at);
  const name = () => displayName(props.entry.name);
  const parts = createMemo(() => splitEnding(name()));

  /** Clicking the name opens the entry, unless a modifier key is held or a touch selection is in progress. */
  function onClick(event: MouseEvent) {
    const selects = event.ctrlKey || event.metaKey || event.shiftKey;
    if (selects) return;
    event.preventDefault();
    const isTap = (event as PointerEvent).pointerType === "touch";
    if (isTap && list.selection.selected().size > 0) list.selection.toggle(index);
    else list.onOpen(props.entry);
  }

  return (
    <span class="name">
      <a href={href()} tabindex="-1" draggable={false} aria-label={parts()[1] && name()} onClick={onClick}>
        <span>{parts()[0]}</span>
        {parts()[1]}
      </a>
      <Show when={list.subtitleOf}>
        <small class="muted truncate desktop-only">{list.subtitleOf!(props.entry)}</small>
      </Show>
      <Show when={!list.folder.params().at}>
        <Badges project={project()} entry={props.entry} />
      </Show>
      <Show when={activityText(list.folder, props.entry)}>
        {(text) => (
          <span class="tag now">
            <Icon name="ring" small />
            {text()}
          </span>
        )}
      </Show>
    </span>
  );
}

/** Describes what another user is doing with an entry right now. */
function activityText(folder: Folder, entry: Entry): string | undefined {
  const user = me()?.user;
  if (entry.locked_by && entry.locked_by !== user) return texts().editing(personName(entry.locked_by));
  const change = folder.recentChanges().get(entry.id);
  if (!change) return undefined;
  return change.who ? texts().changed(personName(change.who)) : texts().changedNow;
}

export function RenameInput(props: { name: string; onDone: (name: string | undefined) => void }) {
  let field!: HTMLInputElement;
  let isDone = false;
  onMount(() => {
    field.focus();
    field.setSelectionRange(0, stemLength(props.name));
  });

  /** Returns the new name, with the original name's control characters restored. */
  const typed = () => {
    const original = [...props.name];
    return field.value.replace(
      /[␁-␟]/g,
      (symbol) => original.find((char) => escapeControlChars(char) === symbol) ?? symbol,
    );
  };

  function finish(name: string | undefined) {
    if (isDone) return;
    isDone = true;
    props.onDone(name && name !== props.name ? name : undefined);
  }

  return (
    <input
      ref={field}
      class="input rename-input"
      aria-label={texts().rename}
      // An input would strip line feeds.
      value={escapeControlChars(props.name)}
      onBlur={() => finish(typed())}
      onKeyDown={(event) => {
        event.stopPropagation();
        if (event.key === "Enter") finish(typed());
        if (event.key === "Escape") finish(undefined);
      }}
    />
  );
}

/** Returns a file's size, or a folder's entry count. */
function formatEntrySize(entry: Entry): string {
  if (entry.type !== "folder") return formatSize(entry.size);
  return entry.items === null || entry.items === undefined ? "" : texts().items(entry.items);
}
