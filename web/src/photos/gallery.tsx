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
import { locale } from "../format";
import { coreTexts } from "../i18n";
import { openFileName } from "../viewer/open-file";
import { computeLayout, verticalNeighbor, type Box, type Heading } from "./layout";
import { locateMonths, spanAt, splitIntoSections } from "./months";
import { createPosition } from "./position";
import { RATIO_RANGE, recordRatio, aspectRatio } from "./aspect-ratios";
import { Cover } from "./cover";
import { DateScrubber } from "./date-scrubber";
import "./gallery.css";

const texts = () => coreTexts().photos.gallery;

const DIMENSIONS = {
  desktop: { rowHeight: 148, headingHeight: 40, gap: 4, dayGap: 16 },
  phone: { rowHeight: 124, headingHeight: 36, gap: 2, dayGap: 6 },
};
/** How far outside the viewport to load images. */
const OVERSCAN_PX = 600;
/** Browsers round the scroll position to the pixels of the screen. */
const SCROLL_TOLERANCE_PX = 1;
/** A narrower heading omits the weekday. */
const MIN_WEEKDAY_WIDTH = 140;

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
}

export function Gallery(props: GalleryProps) {
  let scroller!: HTMLDivElement;
  let tiles!: HTMLDivElement;
  const folder = untrack(() => props.folder);
  const [viewport, setViewport] = createSignal({ width: 0, height: 0 });
  const [isScrubbing, setScrubbing] = createSignal(false);
  const dimensions = () => (isPhone() ? DIMENSIONS.phone : DIMENSIONS.desktop);

  const months = createMemo(() => locateMonths(folder.months?.() ?? [], props.total));
  const sections = createMemo(() => splitIntoSections(months(), props.total));
  const layout = createMemo(() =>
    computeLayout(
      { sections: sections(), entryAt: folder.row, ratioOf: aspectRatio },
      { ...dimensions(), width: viewport().width },
    ),
  );
  const position = createPosition(
    folder,
    () => months(),
    () => layout(),
    () => viewport().height,
  );

  function rowsWithin(margin: number) {
    const from = position.top() - margin;
    const to = position.top() + viewport().height + margin;
    return layout().rows.filter(({ top, height }) => top + height > from && top < to);
  }

  const rows = createMemo(() => rowsWithin(OVERSCAN_PX));
  const boxes = createMemo(() => new Map(rows().flatMap((row) => row.boxes.map((box) => [box.entry, box]))));
  const isInSync = () => Math.abs(scroller.scrollTop - position.top()) < SCROLL_TOLERANCE_PX;
  createEffect(
    on(position.top, (top) => {
      if (!isInSync()) scroller.scrollTop = top;
    }),
  );

  // The range does not depend on the layout, which changes as entries load, so a jump takes one request.
  createEffect(() => {
    // An open viewer decides what to load, and the months that a drag passes are not needed.
    if (openFileName() || isScrubbing()) return;

    const { width, height } = viewport();
    const maxPerScreen = (width * height) / (RATIO_RANGE.min * dimensions().rowHeight ** 2);
    const from = spanAt(sections(), position.index() - maxPerScreen);
    const to = spanAt(sections(), position.index() + 2 * maxPerScreen);
    if (from && to && width > 0) folder.setVisibleRange(from.first, to.first + to.count - 1);
  });

  onMount(() => {
    const observer = new ResizeObserver(() =>
      setViewport({ width: tiles.clientWidth, height: scroller.clientHeight }),
    );
    observer.observe(scroller);
    onCleanup(() => observer.disconnect());
    props.onHandle({
      scrollToIndex,
      pageSize: () => Math.max(1, rowsWithin(0).flatMap((row) => row.boxes).length),
      firstVisible: position.index,
      scrollByRows: () => {},
    });
  });

  function scrollToIndex(index: number) {
    const row = spanAt(layout().rows, index);
    if (!row?.boxes.length || row.top < position.top()) {
      position.jumpTo(index);
    } else if (row.top + row.height > position.top() + viewport().height) {
      position.jumpTo(index, row.height - viewport().height);
    }
  }

  /**
   * Up and Down move to the nearest image in the adjacent row. Keys other than arrows work as in the list.
   */
  function onKeyDown(event: KeyboardEvent) {
    const active = props.selection.active();
    const steps: Record<string, () => number | undefined> = {
      ArrowLeft: () => active - 1,
      ArrowRight: () => active + 1,
      ArrowUp: () => verticalNeighbor(layout(), active, -1),
      ArrowDown: () => verticalNeighbor(layout(), active, 1),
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
        onScroll={() => isInSync() || position.scrollTo(scroller.scrollTop)}
        onKeyDown={onKeyDown}
      >
        <div ref={tiles} class="tiles" role="presentation" style={{ height: `${layout().height}px` }}>
          <For each={rows()}>
            {(row) => (
              <div
                class="tile-row"
                classList={{ loading: row.boxes.length === 0 }}
                role="presentation"
                style={{ transform: `translateY(${row.top}px)`, height: `${row.height}px` }}
              >
                <For each={row.headings}>
                  {(heading) => (
                    <h3
                      class="truncate"
                      role="presentation"
                      style={{ left: `${heading.left}px`, width: `${heading.width}px` }}
                    >
                      {dayName(heading)}
                    </h3>
                  )}
                </For>
              </div>
            )}
          </For>
          <For each={[...boxes().keys()]}>
            {(entry) => (
              <Tile {...props} entry={entry} box={boxes().get(entry)} height={dimensions().rowHeight} />
            )}
          </For>
        </div>
      </div>
      <Show when={months().length > 0 && layout().height > viewport().height}>
        <DateScrubber
          months={months()}
          index={position.index()}
          height={viewport().height}
          onJump={position.jumpTo}
          onScrubbing={setScrubbing}
        />
      </Show>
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

function dayName({ time, width }: Heading): string {
  const at = new Date(time);
  const year = at.getFullYear() === new Date().getFullYear() ? undefined : "numeric";
  const weekday = year && width < MIN_WEEKDAY_WIDTH ? undefined : "short";
  return at.toLocaleDateString(locale(), { weekday, day: "numeric", month: "short", year });
}
