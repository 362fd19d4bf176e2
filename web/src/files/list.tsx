// The entries of a folder as rows. One tab stop, moved through by keys.
// Source: W3C ARIA Authoring Practices, grid pattern.

import { Show, createEffect, createMemo, on, type JSX } from "solid-js";
import { goWith } from "../address";
import { Icon } from "../parts/icon";
import { Rows, type RowsView } from "../parts/rows";
import { words } from "../words";
import type { Folder, SortKey } from "./folder";
import { Row, type RowList } from "./row";
import { isElsewhere } from "./where";

const texts = words({
  en: {
    files: "Files",
    name: "Name",
    where: "Where",
    changed: "Changed",
    size: "Size",
    all: "Select all",
    compared: "Compared with now",
  },
  de: {
    files: "Dateien",
    name: "Name",
    where: "Wo",
    changed: "Geändert",
    size: "Größe",
    all: "Alle auswählen",
    compared: "Verglichen mit jetzt",
  },
});

const rowHeights = { desk: 40, phone: 58 };
const phone = matchMedia("(max-width: 700px)");

interface ListProps extends RowList {
  total: number;
  view: (view: RowsView) => void;
  onKeyDown: (event: KeyboardEvent) => void;
}

export function List(props: ListProps) {
  let rows: RowsView | undefined;
  const notePlace = keepPlace(props.folder, () => rows);
  const isAll = () => props.selection.picked().size === props.total && props.total > 0;
  const hasPlaces = () => [...props.folder.pages().values()].some((page) => page.some(isElsewhere));
  const toggleAll = () => (isAll() ? props.selection.none() : void props.selection.all());

  return (
    <div
      class="list"
      classList={{ picking: props.selection.picked().size > 0 }}
      role="grid"
      tabindex="0"
      aria-label={texts().files}
      aria-rowcount={props.total + 1}
      aria-multiselectable="true"
      aria-activedescendant={`row-${props.selection.active()}`}
      onKeyDown={(event) => props.onKeyDown(event)}
    >
      <div class="line heads" role="row" aria-rowindex={1}>
        <span role="columnheader">
          <button
            class="check"
            classList={{ on: isAll() }}
            role="checkbox"
            aria-checked={isAll()}
            aria-label={texts().all}
            tabindex="-1"
            onClick={toggleAll}
          >
            <Icon name="check" small />
          </button>
        </span>
        <span role="presentation" />
        <Heading folder={props.folder} key="name">
          {texts().name}
        </Heading>
        <span role="columnheader">
          <Show
            when={props.folder.address().at}
            fallback={<span classList={{ spoken: !hasPlaces() }}>{texts().where}</span>}
          >
            {texts().compared}
          </Show>
        </span>
        <Heading folder={props.folder} key="modified_at" isNumber>
          {texts().changed}
        </Heading>
        <Heading folder={props.folder} key="size" isNumber>
          {texts().size}
        </Heading>
      </div>
      <Rows
        total={props.total}
        height={phone.matches ? rowHeights.phone : rowHeights.desk}
        onLook={(first, last) => {
          props.folder.look(first, last);
          notePlace();
        }}
        ref={(view) => props.view((rows = view))}
      >
        {(index) => <Row list={props} index={index} />}
      </Rows>
    </div>
  );
}

function Heading(props: { folder: Folder; key: SortKey; isNumber?: boolean; children: JSX.Element }) {
  const sorted = () => (props.folder.address().sort === props.key ? props.folder.address().order : undefined);
  // Most look for the newest and the largest first.
  const first = () => (props.key === "name" ? "asc" : "desc");
  const next = () => (sorted() === undefined ? first() : sorted() === "asc" ? "desc" : "asc");
  return (
    <span
      role="columnheader"
      classList={{ num: props.isNumber }}
      aria-sort={sorted() && (sorted() === "asc" ? "ascending" : "descending")}
    >
      <button tabindex="-1" onClick={() => goWith({ sort: props.key, order: next() }, { replace: true })}>
        {props.children}
        <Show when={sorted()}>
          <Icon name={sorted() === "asc" ? "down" : "up"} small />
        </Show>
      </button>
    </span>
  );
}

/**
 * Keeps what is visible where it is when others add or remove entries above it. Returns a function that notes
 * what is visible.
 */
function keepPlace(folder: Folder, view: () => RowsView | undefined): () => void {
  let seen: { id: string; index: number } | undefined;
  const note = () => {
    const now = seen && folder.placeOf(seen.id);
    if (seen && now !== undefined && now !== seen.index) view()?.shift(now - seen.index);
    const index = view()?.first() ?? 0;
    const entry = folder.row(index);
    // At the top, people want to see what is new.
    seen = index > 0 && entry ? { id: entry.id, index } : undefined;
  };
  // Another order begins at the top.
  const order = createMemo(() => folder.address().sort + folder.address().order);
  createEffect(on(order, () => view()?.show(0), { defer: true }));
  createEffect(on(folder.pages, note));
  return note;
}
