// A file or a folder in a list.

import { Show, createMemo, onMount } from "solid-js";
import { toFolder } from "../address";
import type { Entry } from "../api/types";
import { exactly, number, size, when } from "../format";
import { Icon } from "../parts/icon";
import { me } from "../session/session";
import { words } from "../words";
import { Marks } from "../sharing/marks";
import type { Drag } from "./drag";
import type { Folder } from "./folder";
import { onLongPress } from "./long-press";
import { pictured, projectOf, stemLength, visible } from "./paths";
import type { Selection } from "./selection";
import { Thumbnail } from "./thumbnail";
import { Where, holder } from "./where";

const texts = words({
  en: {
    more: (name: string) => `More for ${name}`,
    select: (name: string) => `Select ${name}`,
    rename: "New name",
    changed: (who: string) => `${who} changed this`,
    changedNow: "just changed",
    editing: (who: string) => `${who} is editing`,
    items: (n: number) => (n === 1 ? "1 item" : `${number(n)} items`),
  },
  de: {
    more: (name) => `Mehr zu ${name}`,
    select: (name) => `${name} auswählen`,
    rename: "Neuer Name",
    changed: (who) => `${who} hat das geändert`,
    changedNow: "gerade geändert",
    editing: (who) => `${who} bearbeitet das gerade`,
    items: (n) => (n === 1 ? "1 Element" : `${number(n)} Elemente`),
  },
});

/** What a row asks of its page. */
export interface RowActions {
  onOpen: (entry: Entry) => void;
  onMenu: (event: MouseEvent, entry: Entry) => void;
  /** The id of the entry that is being renamed. */
  renaming: string | undefined;
  onRename: (entry: Entry, name: string | undefined) => void;
  /** Says where an entry is, in a list of several folders. */
  placeOf?: (entry: Entry) => string;
  /** True for an entry of the past that is no longer there. */
  isGone?: (entry: Entry) => boolean;
}

/** What all rows of a list share. It is passed as one value: spreading it would slow each row down. */
export interface RowList extends RowActions {
  folder: Folder;
  selection: Selection;
  drag: Drag;
}

export function Row({ list, index }: { list: RowList; index: number }) {
  return (
    <Show
      when={list.folder.row(index)}
      fallback={<div class="line bones" role="row" aria-rowindex={index + 2} />}
    >
      {(entry) => <EntryRow list={list} index={index} entry={entry()} />}
    </Show>
  );
}

function EntryRow(props: { list: RowList; index: number; entry: Entry }) {
  const { list, index } = props;
  const drop = list.drag.onto(() => (props.entry.type === "folder" ? props.entry : undefined));
  const changed = createMemo(() => when(props.entry.modified_at));
  const amount = createMemo(() => extent(props.entry));
  const isPicked = () => list.selection.has(props.entry.id);
  const isActive = () => list.selection.active() === index;

  function onClick(event: MouseEvent) {
    // A link, a button or a field does its own work.
    if ((event.target as Element).closest("a, button, input")) return;
    // A finger has no double click, and no Ctrl key.
    const isTap = (event as PointerEvent).pointerType === "touch";
    if (isTap && list.selection.picked().size === 0) list.onOpen(props.entry);
    else if (event.shiftKey) void list.selection.extend(index);
    else if (isTap || event.ctrlKey || event.metaKey) list.selection.toggle(index);
    else list.selection.only(index);
  }

  return (
    <div
      id={`row-${index}`}
      class="line"
      classList={{
        picked: isPicked(),
        active: isActive(),
        gone: list.isGone?.(props.entry),
        target: list.drag.target() === props.entry.id,
      }}
      role="row"
      aria-rowindex={index + 2}
      aria-selected={isPicked()}
      draggable={list.renaming !== props.entry.id}
      onClick={onClick}
      onPointerDown={(event) => onLongPress(event, () => isPicked() || list.selection.toggle(index))}
      onDblClick={(event) => !(event.target as Element).closest("button, input") && list.onOpen(props.entry)}
      onContextMenu={(event) => {
        if (!isPicked()) list.selection.only(index);
        list.onMenu(event, props.entry);
      }}
      onDragStart={(event) => {
        if (!isPicked()) list.selection.only(index);
        list.drag.start(event, list.selection.entries());
      }}
      onDragOver={drop.onDragOver}
      onDragLeave={drop.onDragLeave}
      onDrop={drop.onDrop}
    >
      <span role="gridcell">
        <button
          class="check"
          classList={{ on: isPicked() }}
          role="checkbox"
          aria-checked={isPicked()}
          aria-label={texts().select(props.entry.name)}
          tabindex="-1"
          onClick={(event) =>
            event.shiftKey ? void list.selection.extend(index) : list.selection.toggle(index)
          }
        >
          <Icon name="check" small />
        </button>
      </span>
      <span class="ic" role="gridcell">
        <Thumbnail folder={list.folder.address()} entry={props.entry} edge={64} />
      </span>
      <span class="two" role="gridcell">
        <Show
          when={list.renaming === props.entry.id}
          fallback={<Name list={list} index={index} entry={props.entry} />}
        >
          <NewName name={props.entry.name} onEnd={(name) => list.onRename(props.entry, name)} />
        </Show>
        <small class="dim phone clip">
          {[list.placeOf?.(props.entry), changed(), amount(), holder(props.entry)]
            .filter(Boolean)
            .join(" · ")}
        </small>
      </span>
      <Where entry={props.entry} isPast={!!list.folder.address().at} />
      <span
        class="num dim desk"
        role="gridcell"
        onMouseEnter={(event) => (event.currentTarget.title = exactly(props.entry.modified_at))}
      >
        {changed()}
      </span>
      <span class="num dim desk" role="gridcell">
        {amount()}
      </span>
      <span class="more" role="gridcell">
        <button
          class="btn icon"
          tabindex="-1"
          aria-label={texts().more(props.entry.name)}
          onClick={(event) => {
            if (!isPicked()) list.selection.only(index, false);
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
  const { list, index } = props;
  const project = () => projectOf(props.entry, list.folder.address().project);
  const address = () => toFolder(project(), props.entry.path, list.folder.address().at);

  /** Opens with a click on the name, like a link, unless keys or earlier clicks select. */
  function onClick(event: MouseEvent) {
    const selects = event.ctrlKey || event.metaKey || event.shiftKey;
    if (selects) return;
    event.preventDefault();
    const isTap = (event as PointerEvent).pointerType === "touch";
    if (isTap && list.selection.picked().size > 0) list.selection.toggle(index);
    else list.onOpen(props.entry);
  }

  return (
    <span class="name">
      <a href={address()} tabindex="-1" draggable={false} onClick={onClick}>
        {visible(props.entry.name)}
      </a>
      <Show when={list.placeOf}>
        <small class="dim clip desk">{list.placeOf!(props.entry)}</small>
      </Show>
      <Show when={!list.folder.address().at}>
        <Marks project={project()} entry={props.entry} />
      </Show>
      <Show when={now(list.folder, props.entry)}>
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

/** Returns what another user does with an entry at this moment. */
function now(folder: Folder, entry: Entry): string | undefined {
  const own = me()?.user;
  if (entry.locked_by && entry.locked_by !== own) return texts().editing(entry.locked_by);
  const change = folder.fresh().get(entry.id);
  if (!change) return undefined;
  return change.who ? texts().changed(change.who) : texts().changedNow;
}

function NewName(props: { name: string; onEnd: (name: string | undefined) => void }) {
  let field!: HTMLInputElement;
  let isOver = false;
  onMount(() => {
    field.focus();
    field.setSelectionRange(0, stemLength(props.name));
  });

  /** Returns the new name, with the control characters that the old one has. */
  const typed = () =>
    field.value.replace(/[␁-␟]/g, (shown) => [...props.name].find((own) => pictured(own) === shown) ?? shown);

  function end(name: string | undefined) {
    if (isOver) return;
    isOver = true;
    props.onEnd(name && name !== props.name ? name : undefined);
  }

  return (
    <input
      ref={field}
      class="input new-name"
      aria-label={texts().rename}
      // A field would drop line feeds.
      value={pictured(props.name)}
      onBlur={() => end(typed())}
      onKeyDown={(event) => {
        event.stopPropagation();
        if (event.key === "Enter") end(typed());
        if (event.key === "Escape") end(undefined);
      }}
    />
  );
}

/** Returns the size of a file, or how many entries a folder has. */
function extent(entry: Entry): string {
  if (entry.type !== "folder") return size(entry.size);
  return entry.items === null || entry.items === undefined ? "" : texts().items(entry.items);
}
