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

interface RowProps extends RowActions {
  index: number;
  folder: Folder;
  selection: Selection;
  drag: Drag;
}

export function Row(props: RowProps) {
  const entry = createMemo(() => props.folder.row(props.index));
  return (
    <Show when={entry()} fallback={<div class="line bones" role="row" aria-rowindex={props.index + 2} />}>
      {(shown) => <EntryRow {...props} entry={shown()} />}
    </Show>
  );
}

function EntryRow(props: RowProps & { entry: Entry }) {
  const isPicked = () => props.selection.has(props.entry.id);
  const isActive = () => props.selection.active() === props.index;

  function onClick(event: MouseEvent) {
    // A link, a button or a field does its own work.
    if ((event.target as Element).closest("a, button, input")) return;
    // A finger has no double click, and no Ctrl key.
    const isTap = (event as PointerEvent).pointerType === "touch";
    if (isTap && props.selection.picked().size === 0) props.onOpen(props.entry);
    else if (event.shiftKey) void props.selection.extend(props.index);
    else if (isTap || event.ctrlKey || event.metaKey) props.selection.toggle(props.index);
    else props.selection.only(props.index);
  }

  return (
    <div
      id={`row-${props.index}`}
      class="line"
      classList={{
        picked: isPicked(),
        active: isActive(),
        gone: props.isGone?.(props.entry),
        target: props.drag.target() === props.entry.id,
      }}
      role="row"
      aria-rowindex={props.index + 2}
      aria-selected={isPicked()}
      draggable={props.renaming !== props.entry.id}
      onClick={onClick}
      onPointerDown={(event) => onLongPress(event, () => isPicked() || props.selection.toggle(props.index))}
      onDblClick={(event) => !(event.target as Element).closest("button, input") && props.onOpen(props.entry)}
      onContextMenu={(event) => {
        if (!isPicked()) props.selection.only(props.index);
        props.onMenu(event, props.entry);
      }}
      onDragStart={(event) => {
        if (!isPicked()) props.selection.only(props.index);
        props.drag.start(event, props.selection.entries());
      }}
      {...props.drag.onto(() => (props.entry.type === "folder" ? props.entry : undefined))}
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
            event.shiftKey ? void props.selection.extend(props.index) : props.selection.toggle(props.index)
          }
        >
          <Icon name="check" small />
        </button>
      </span>
      <span class="ic" role="gridcell">
        <Thumbnail folder={props.folder.address()} entry={props.entry} edge={64} />
      </span>
      <span class="two" role="gridcell">
        <Show when={props.renaming === props.entry.id} fallback={<Name {...props} />}>
          <NewName name={props.entry.name} onEnd={(name) => props.onRename(props.entry, name)} />
        </Show>
        <small class="dim phone clip">
          {[
            props.placeOf?.(props.entry),
            when(props.entry.modified_at),
            extent(props.entry),
            holder(props.entry),
          ]
            .filter(Boolean)
            .join(" · ")}
        </small>
      </span>
      <Where entry={props.entry} isPast={!!props.folder.address().at} />
      <span
        class="num dim desk"
        role="gridcell"
        onMouseEnter={(event) => (event.currentTarget.title = exactly(props.entry.modified_at))}
      >
        {when(props.entry.modified_at)}
      </span>
      <span class="num dim desk" role="gridcell">
        {extent(props.entry)}
      </span>
      <span class="more" role="gridcell">
        <button
          class="btn icon"
          tabindex="-1"
          aria-label={texts().more(props.entry.name)}
          onClick={(event) => {
            if (!isPicked()) props.selection.only(props.index, false);
            props.onMenu(event, props.entry);
          }}
        >
          <Icon name="more" />
        </button>
      </span>
    </div>
  );
}

function Name(props: RowProps & { entry: Entry }) {
  const project = () => projectOf(props.entry, props.folder.address().project);
  const address = () => toFolder(project(), props.entry.path, props.folder.address().at);

  /** Opens with a click on the name, like a link, unless keys or earlier clicks select. */
  function onClick(event: MouseEvent) {
    const selects = event.ctrlKey || event.metaKey || event.shiftKey;
    if (selects) return;
    event.preventDefault();
    const isTap = (event as PointerEvent).pointerType === "touch";
    if (isTap && props.selection.picked().size > 0) props.selection.toggle(props.index);
    else props.onOpen(props.entry);
  }

  return (
    <span class="name">
      <a href={address()} tabindex="-1" draggable={false} onClick={onClick}>
        {visible(props.entry.name)}
      </a>
      <Show when={props.placeOf}>
        <small class="dim clip desk">{props.placeOf!(props.entry)}</small>
      </Show>
      <Show when={!props.folder.address().at}>
        <Marks project={project()} entry={props.entry} />
      </Show>
      <Show when={now(props.folder, props.entry)}>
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
  if (!change || change.who === own) return undefined;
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
