// A folder's entries as rows. The list is a single tab stop with arrow key navigation, following the grid
// pattern of the W3C ARIA Authoring Practices.

import { Show, createEffect, createMemo, on, untrack, type JSX } from "solid-js";
import { isPhone } from "../components/screen";
import { updateQuery } from "../router";
import { Icon } from "../components/icon";
import { VirtualList, type ListHandle } from "../components/virtual-list";
import { coreTexts } from "../i18n";
import type { Folder, SortKey } from "./folder";
import { Row, type RowList } from "./row";
import { hasDeviceLocation } from "./location-cell";

const texts = () => coreTexts().files.list;

const ROW_HEIGHTS = { desktop: 40, phone: 58 };

interface FileListProps extends RowList {
  total: number;
  onHandle: (handle: ListHandle) => void;
  onKeyDown: (event: KeyboardEvent) => void;
}

export function FileList(props: FileListProps) {
  let rows: ListHandle | undefined;
  const updateAnchor = anchorScroll(
    untrack(() => props.folder),
    () => rows,
  );
  const isAllSelected = () => props.selection.selected().size === props.total && props.total > 0;
  const hasLocations = () => [...props.folder.pages().values()].some((page) => page.some(hasDeviceLocation));
  const toggleAll = () => (isAllSelected() ? props.selection.clear() : void props.selection.selectAll());

  return (
    <div
      class="list"
      classList={{ selecting: props.selection.selected().size > 0 }}
      role="grid"
      tabindex="0"
      aria-label={texts().files}
      aria-rowcount={props.total + 1}
      aria-multiselectable="true"
      aria-activedescendant={`row-${props.selection.active()}`}
      onKeyDown={(event) => props.onKeyDown(event)}
    >
      <div class="file-row column-headers" role="row" aria-rowindex={1}>
        <span role="columnheader">
          <button
            class="check"
            classList={{ on: isAllSelected() }}
            role="checkbox"
            aria-checked={isAllSelected()}
            aria-label={texts().all}
            tabindex="-1"
            onClick={toggleAll}
          >
            <Icon name="check" small />
          </button>
        </span>
        <span role="presentation" class="desktop-only" />
        <ColumnHeader folder={props.folder} key="name">
          {texts().name}
        </ColumnHeader>
        <span role="columnheader" class="desktop-only">
          <Show
            when={props.folder.params().at}
            fallback={<span classList={{ "sr-only": !hasLocations() }}>{texts().location}</span>}
          >
            {texts().compared}
          </Show>
        </span>
        <ColumnHeader folder={props.folder} key="modified_at" isNumber>
          {texts().changed}
        </ColumnHeader>
        <ColumnHeader folder={props.folder} key="size" isNumber>
          {texts().size}
        </ColumnHeader>
      </div>
      <VirtualList
        total={props.total}
        rowHeight={isPhone() ? ROW_HEIGHTS.phone : ROW_HEIGHTS.desktop}
        onRangeChange={(first, last) => {
          props.folder.setVisibleRange(first, last);
          updateAnchor();
        }}
        ref={(handle) => props.onHandle((rows = handle))}
      >
        {(index) => <Row list={props} index={index} />}
      </VirtualList>
    </div>
  );
}

function ColumnHeader(props: { folder: Folder; key: SortKey; isNumber?: boolean; children: JSX.Element }) {
  const sorted = () => (props.folder.params().sort === props.key ? props.folder.params().order : undefined);
  // Most people want the newest or largest files first.
  const first = () => (props.key === "name" ? "asc" : "desc");
  const next = () => (sorted() === undefined ? first() : sorted() === "asc" ? "desc" : "asc");
  return (
    <span
      role="columnheader"
      classList={{ num: props.isNumber }}
      aria-sort={sorted() && (sorted() === "asc" ? "ascending" : "descending")}
    >
      <button
        tabindex="-1"
        onClick={() => updateQuery({ sort: props.key, order: next() }, { replace: true })}
      >
        {props.children}
        <Show when={sorted()}>
          <Icon name={sorted() === "asc" ? "down" : "up"} small />
        </Show>
      </button>
    </span>
  );
}

/**
 * Keeps the visible rows in place when others add or remove entries above them. Returns a function that
 * records the current anchor row.
 */
function anchorScroll(folder: Folder, handle: () => ListHandle | undefined): () => void {
  let anchor: { id: string; index: number } | undefined;
  const update = () => {
    const newIndex = anchor && folder.indexOf(anchor.id);
    if (anchor && newIndex !== undefined && newIndex !== anchor.index)
      handle()?.scrollByRows(newIndex - anchor.index);
    const index = handle()?.firstVisible() ?? 0;
    const entry = folder.row(index);
    // Do not anchor at the top, where people want to see new entries.
    anchor = index > 0 && entry ? { id: entry.id, index } : undefined;
  };
  // Changing the sort order scrolls to the top.
  const order = createMemo(() => folder.params().sort + folder.params().order);
  createEffect(on(order, () => handle()?.scrollToIndex(0), { defer: true }));
  createEffect(on(folder.pages, update));
  return update;
}
