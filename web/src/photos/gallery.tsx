// A folder's files as a gallery grouped by day, newest first. It shares its selection, commands and shortcuts
// with the list.

import { For, Show, createEffect, createMemo, createSignal, on, onCleanup, onMount, untrack } from "solid-js";
import { isPhone } from "../components/screen";
import type { Entry } from "../api/types";
import type { Folder } from "../files/folder";
import { kindOf } from "../files/kinds";
import { onLongPress } from "../files/long-press";
import { displayName } from "../files/paths";
import { RenameInput } from "../files/row";
import { Thumbnail } from "../files/thumbnail";
import type { Selection } from "../files/selection";
import { Icon } from "../components/icon";
import type { ListHandle } from "../components/virtual-list";
import { coreTexts } from "../i18n";
import { computeLayout, type Box } from "./layout";
import { recordRatio, aspectRatio } from "./aspect-ratios";
import { Cover } from "./cover";
import { DateScrubber } from "./date-scrubber";
import "./gallery.css";

const texts = () => coreTexts().photos.gallery;

const DIMENSIONS = {
  desktop: { rowHeight: 148, headingHeight: 40, gap: 4 },
  phone: { rowHeight: 124, headingHeight: 36, gap: 2 },
};
/** How far outside the viewport to load images. */
const OVERSCAN_PX = 600;

export interface GalleryProps {
  folder: Folder;
  selection: Selection;
  total: number;
  onHandle: (handle: ListHandle) => void;
  onKeyDown: (event: KeyboardEvent) => void;
  onOpen: (entry: Entry) => void;
  onMenu: (event: MouseEvent, entry: Entry) => void;
  /** The ID of the entry whose name is being edited. */
  renaming?: string;
  onRename?: (entry: Entry, name: string | undefined) => void;
  /** Called with the index of the last tile in or near the viewport. */
  onReach?: (index: number) => void;
}

export function Gallery(props: GalleryProps) {
  let scroller!: HTMLDivElement;
  let tiles!: HTMLDivElement;
  const [top, setTop] = createSignal(0);
  const [viewport, setViewport] = createSignal({ width: 0, height: 0 });
  const dimensions = () => (isPhone() ? DIMENSIONS.phone : DIMENSIONS.desktop);

  // Grouping by day requires all entries.
  createEffect(() => props.folder.setVisibleRange(0, props.total - 1));
  const entries = createMemo(() => {
    const loaded: Entry[] = [];
    for (let entry = props.folder.row(0); entry; entry = props.folder.row(loaded.length)) loaded.push(entry);
    return loaded;
  });
  const layout = createMemo(() =>
    computeLayout(entries(), aspectRatio, { ...dimensions(), width: viewport().width }),
  );
  const isNear = ({ top: itemTop }: { top: number }) =>
    itemTop > top() - OVERSCAN_PX && itemTop < top() + viewport().height + OVERSCAN_PX;
  const visible = createMemo(() => layout().boxes.filter(isNear));
  const visibleEntries = createMemo(() => visible().map(({ index }) => entries()[index]!));
  const boxes = createMemo(() => new Map(visible().map((box) => [entries()[box.index]!, box])));
  const days = createMemo(() => layout().days.filter(isNear));
  const firstVisible = () => layout().boxes.find((box) => box.top + dimensions().rowHeight > top());
  createEffect(() => props.onReach?.(visible().at(-1)?.index ?? 0));

  const measure = () => {
    setTop(scroller.scrollTop);
    setViewport({ width: tiles.clientWidth, height: scroller.clientHeight });
  };
  onMount(() => {
    const observer = new ResizeObserver(measure);
    observer.observe(scroller);
    onCleanup(() => observer.disconnect());
    const pageSize = () => visible().filter((box) => box.top < top() + viewport().height).length;
    props.onHandle({
      scrollToIndex,
      pageSize,
      firstVisible: () => firstVisible()?.index ?? 0,
      scrollByRows: () => {},
    });
  });
  anchorScroll(
    () => layout(),
    () => firstVisible(),
    (change) => scroller.scrollBy(0, change),
  );

  function scrollToIndex(index: number) {
    const box = layout().boxes[index];
    if (!box) return;
    const { rowHeight: row, headingHeight: heading } = dimensions();
    if (box.top < top() + heading) scroller.scrollTop = box.top - heading;
    else if (box.top + row > top() + viewport().height)
      scroller.scrollTop = box.top + row - viewport().height;
    measure();
  }

  /**
   * Up and Down move to the nearest image in the adjacent row. Keys other than arrows work as in the list.
   */
  function onKeyDown(event: KeyboardEvent) {
    const current = layout().boxes[props.selection.active()];
    const steps: Record<string, () => number | undefined> = {
      ArrowLeft: () => current && current.index - 1,
      ArrowRight: () => current && current.index + 1,
      ArrowUp: () => current && nearestInAdjacentRow(layout().boxes, current, -1),
      ArrowDown: () => current && nearestInAdjacentRow(layout().boxes, current, 1),
    };
    const next = steps[event.key]?.();
    if (next === undefined) return props.onKeyDown(event);
    event.preventDefault();
    const index = Math.max(0, Math.min(next, props.total - 1));
    if (event.shiftKey) void props.selection.extendTo(index);
    else props.selection.selectOnly(index);
    scrollToIndex(index);
  }

  return (
    <div class="gallery-layout">
      <div
        ref={scroller}
        class="gallery"
        classList={{ selecting: props.selection.selected().size > 0 }}
        role="listbox"
        tabindex="0"
        aria-label={texts().files}
        aria-multiselectable="true"
        aria-activedescendant={`tile-${props.selection.active()}`}
        onScroll={measure}
        onKeyDown={onKeyDown}
      >
        <div ref={tiles} class="tiles" role="presentation" style={{ height: `${layout().height}px` }}>
          <For each={days()}>
            {(day) => (
              <h3 role="presentation" style={{ transform: `translateY(${day.top}px)` }}>
                {dayName(day.time)}
              </h3>
            )}
          </For>
          <For each={visibleEntries()}>
            {(entry) => (
              <Tile {...props} entry={entry} box={boxes().get(entry)} height={dimensions().rowHeight} />
            )}
          </For>
        </div>
      </div>
      <DateScrubber
        days={layout().days}
        height={layout().height}
        top={top()}
        viewportHeight={viewport().height}
        onScroll={(to) => (scroller.scrollTop = to)}
      />
    </div>
  );
}

function Tile(props: GalleryProps & { entry: Entry; box: Box | undefined; height: number }) {
  // A tile that leaves the viewport keeps its last position until it is removed.
  const box = createMemo(
    (last: Box) => props.box ?? last,
    untrack(() => props.box!),
  );
  const isSelected = () => props.selection.has(props.entry.id);

  function onClick(event: MouseEvent) {
    if (props.renaming === props.entry.id) return;
    const isCheck = (event.target as Element).closest(".check") !== null;
    const isTapWhileSelecting =
      (event as PointerEvent).pointerType === "touch" && props.selection.selected().size > 0;
    if (event.shiftKey) void props.selection.extendTo(box().index);
    else if (isCheck || isTapWhileSelecting || event.ctrlKey || event.metaKey)
      props.selection.toggle(box().index);
    else props.onOpen(props.entry);
  }

  return (
    <div
      id={`tile-${box().index}`}
      class="tile"
      data-kind={kindOf(props.entry)}
      classList={{ selected: isSelected(), active: props.selection.active() === box().index }}
      role="option"
      aria-selected={isSelected()}
      aria-label={props.entry.name}
      title={displayName(props.entry.name)}
      style={{
        transform: `translate(${box().left}px, ${box().top}px)`,
        width: `${box().width}px`,
        height: `${props.height}px`,
      }}
      onClick={onClick}
      onPointerDown={(event) => onLongPress(event, () => isSelected() || props.selection.toggle(box().index))}
      onContextMenu={(event) => {
        if (!isSelected()) props.selection.selectOnly(box().index);
        props.onMenu(event, props.entry);
      }}
    >
      <Thumbnail
        folder={props.folder.params()}
        entry={props.entry}
        size={256}
        onLoad={(image) => recordRatio(props.entry, image)}
      />
      <Show when={props.entry.type === "folder"}>
        <Cover folder={props.folder.params()} entry={props.entry} />
      </Show>
      <Show
        when={props.renaming === props.entry.id}
        fallback={<span class="truncate">{displayName(props.entry.name)}</span>}
      >
        <RenameInput name={props.entry.name} onDone={(name) => props.onRename?.(props.entry, name)} />
      </Show>
      <Show when={kindOf(props.entry) === "video"}>
        <span class="video-badge">
          <Icon name="play" small />
        </span>
      </Show>
      <span class="check" classList={{ on: isSelected() }}>
        <Icon name="check" small />
      </span>
    </div>
  );
}

/** Returns the index of the image in the row above or below that is closest to the center of `from`. */
function nearestInAdjacentRow(boxes: Box[], from: Box, direction: 1 | -1): number | undefined {
  const middle = (box: Box) => box.left + box.width / 2;
  let index = from.index;
  while (boxes[index]?.top === from.top) index += direction;
  const row = boxes[index]?.top;
  let best = boxes[index];
  for (; boxes[index] && boxes[index]!.top === row; index += direction) {
    const isNearer = Math.abs(middle(boxes[index]!) - middle(from)) < Math.abs(middle(best!) - middle(from));
    if (isNearer) best = boxes[index];
  }
  return best?.index;
}

/** Keeps the first visible image in place when the aspect ratios of others change. */
function anchorScroll(
  layout: () => { boxes: Box[] },
  first: () => Box | undefined,
  move: (change: number) => void,
) {
  let anchor: Box | undefined;
  createEffect(
    on(layout, ({ boxes }) => {
      const moved = anchor && boxes[anchor.index];
      if (moved && anchor!.index > 0 && moved.top !== anchor!.top) move(moved.top - anchor!.top);
    }),
  );
  createEffect(() => (anchor = first()));
}

function dayName(time: string): string {
  const at = new Date(time);
  const year = at.getFullYear() === new Date().getFullYear() ? undefined : "numeric";
  const locale = texts().dateLocale;
  return at.toLocaleDateString(locale, { weekday: "long", day: "numeric", month: "long", year });
}
