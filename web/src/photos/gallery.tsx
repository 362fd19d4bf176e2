// The files of a folder as a wall of pictures by day, newest first. Selection, commands and keys are those of
// the list.

import { For, Show, createEffect, createMemo, createSignal, on, onCleanup, onMount } from "solid-js";
import type { Entry } from "../api/types";
import type { Folder } from "../files/folder";
import { kindOf } from "../files/kinds";
import { onLongPress } from "../files/long-press";
import { visible } from "../files/paths";
import { Thumbnail } from "../files/thumbnail";
import type { Selection } from "../files/selection";
import { Icon } from "../parts/icon";
import type { RowsView } from "../parts/rows";
import { language, words } from "../words";
import { layOut, type Box } from "./layout";
import { noteRatio, ratioOf } from "./ratios";
import { Years } from "./years";
import "./wall.css";

const texts = words({ en: { files: "Files" }, de: { files: "Dateien" } });

const phone = matchMedia("(max-width: 700px)");
const sizes = {
  desk: { row: 148, heading: 40, gap: 4 },
  phone: { row: 124, heading: 36, gap: 2 },
};
/** How far beyond the edges pictures are loaded, in pixels. */
const spare = 600;

interface WallProps {
  folder: Folder;
  selection: Selection;
  total: number;
  view: (view: RowsView) => void;
  onKeyDown: (event: KeyboardEvent) => void;
  onOpen: (entry: Entry) => void;
  onMenu: (event: MouseEvent, entry: Entry) => void;
}

export function Wall(props: WallProps) {
  let scroller!: HTMLDivElement;
  let wall!: HTMLDivElement;
  const [top, setTop] = createSignal(0);
  const [room, setRoom] = createSignal({ width: 0, height: 0 });
  const measures = () => (phone.matches ? sizes.phone : sizes.desk);

  // The days are known once all entries are.
  createEffect(() => props.folder.look(0, props.total - 1));
  const entries = createMemo(() => {
    const loaded: Entry[] = [];
    for (let entry = props.folder.row(0); entry; entry = props.folder.row(loaded.length)) loaded.push(entry);
    return loaded;
  });
  const layout = createMemo(() => layOut(entries(), ratioOf, { ...measures(), width: room().width }));
  const isNear = ({ top: own }: { top: number }) =>
    own > top() - spare && own < top() + room().height + spare;
  const visible = createMemo(() => layout().boxes.filter(isNear));
  const shown = createMemo(() => visible().map(({ index }) => entries()[index]!));
  const boxes = createMemo(() => new Map(visible().map((box) => [entries()[box.index]!, box])));
  const days = createMemo(() => layout().days.filter(isNear));
  const firstVisible = () => layout().boxes.find((box) => box.top + measures().row > top());

  const measure = () => {
    setTop(scroller.scrollTop);
    setRoom({ width: wall.clientWidth, height: scroller.clientHeight });
  };
  onMount(() => {
    const observer = new ResizeObserver(measure);
    observer.observe(scroller);
    onCleanup(() => observer.disconnect());
    const fitting = () => visible().filter((box) => box.top < top() + room().height).length;
    props.view({ show, fitting, first: () => firstVisible()?.index ?? 0, shift: () => {} });
  });
  keepPlace(layout, firstVisible, (change) => scroller.scrollBy(0, change));

  function show(index: number) {
    const box = layout().boxes[index];
    if (!box) return;
    const { row, heading } = measures();
    if (box.top < top() + heading) scroller.scrollTop = box.top - heading;
    else if (box.top + row > top() + room().height) scroller.scrollTop = box.top + row - room().height;
    measure();
  }

  /** Up and down lead to the nearest picture of another row, and the other keys do what they do in a list. */
  function onKeyDown(event: KeyboardEvent) {
    const at = layout().boxes[props.selection.active()];
    const steps: Record<string, () => number | undefined> = {
      ArrowLeft: () => at && at.index - 1,
      ArrowRight: () => at && at.index + 1,
      ArrowUp: () => at && beside(layout().boxes, at, -1),
      ArrowDown: () => at && beside(layout().boxes, at, 1),
    };
    const next = steps[event.key]?.();
    if (next === undefined) return props.onKeyDown(event);
    event.preventDefault();
    const index = Math.max(0, Math.min(next, props.total - 1));
    if (event.shiftKey) void props.selection.extend(index);
    else props.selection.only(index);
    show(index);
  }

  return (
    <div class="wall-frame">
      <div
        ref={scroller}
        class="wall"
        classList={{ picking: props.selection.picked().size > 0 }}
        role="listbox"
        tabindex="0"
        aria-label={texts().files}
        aria-multiselectable="true"
        aria-activedescendant={`tile-${props.selection.active()}`}
        onScroll={measure}
        onKeyDown={onKeyDown}
      >
        <div ref={wall} class="tiles" role="presentation" style={{ height: `${layout().height}px` }}>
          <For each={days()}>
            {(day) => (
              <h3 role="presentation" style={{ transform: `translateY(${day.top}px)` }}>
                {dayName(day.time)}
              </h3>
            )}
          </For>
          <For each={shown()}>
            {(entry) => <Tile {...props} entry={entry} box={boxes().get(entry)} height={measures().row} />}
          </For>
        </div>
      </div>
      <Years
        days={layout().days}
        height={layout().height}
        top={top()}
        room={room().height}
        onMove={(to) => (scroller.scrollTop = to)}
      />
    </div>
  );
}

function Tile(props: WallProps & { entry: Entry; box: Box | undefined; height: number }) {
  // A tile that leaves the wall keeps its last place until it is removed.
  const box = createMemo((last: Box) => props.box ?? last, props.box!);
  const isPicked = () => props.selection.has(props.entry.id);

  function onClick(event: MouseEvent) {
    const isCheck = (event.target as Element).closest(".check") !== null;
    const isAdded = (event as PointerEvent).pointerType === "touch" && props.selection.picked().size > 0;
    if (event.shiftKey) void props.selection.extend(box().index);
    else if (isCheck || isAdded || event.ctrlKey || event.metaKey) props.selection.toggle(box().index);
    else props.onOpen(props.entry);
  }

  return (
    <div
      id={`tile-${box().index}`}
      class="tile"
      classList={{ picked: isPicked(), active: props.selection.active() === box().index }}
      role="option"
      aria-selected={isPicked()}
      aria-label={props.entry.name}
      title={visible(props.entry.name)}
      style={{
        transform: `translate(${box().left}px, ${box().top}px)`,
        width: `${box().width}px`,
        height: `${props.height}px`,
      }}
      onClick={onClick}
      onPointerDown={(event) => onLongPress(event, () => isPicked() || props.selection.toggle(box().index))}
      onContextMenu={(event) => {
        if (!isPicked()) props.selection.only(box().index);
        props.onMenu(event, props.entry);
      }}
    >
      <Thumbnail
        folder={props.folder.address()}
        entry={props.entry}
        edge={256}
        onShown={(picture) => noteRatio(props.entry, picture)}
      />
      <span class="clip">{visible(props.entry.name)}</span>
      <Show when={kindOf(props.entry) === "video"}>
        <span class="film">
          <Icon name="play" small />
        </span>
      </Show>
      <span class="check" classList={{ on: isPicked() }}>
        <Icon name="check" small />
      </span>
    </div>
  );
}

/** Returns the picture above or below that is nearest to the middle of `from`. */
function beside(boxes: Box[], from: Box, direction: 1 | -1): number | undefined {
  const middle = (box: Box) => box.left + box.width / 2;
  let at = from.index;
  while (boxes[at]?.top === from.top) at += direction;
  const row = boxes[at]?.top;
  let best = boxes[at];
  for (; boxes[at] && boxes[at]!.top === row; at += direction) {
    const isNearer = Math.abs(middle(boxes[at]!) - middle(from)) < Math.abs(middle(best!) - middle(from));
    if (isNearer) best = boxes[at];
  }
  return best?.index;
}

/** Keeps the first visible picture where it is when others change their proportions. */
function keepPlace(
  layout: () => { boxes: Box[] },
  first: () => Box | undefined,
  move: (change: number) => void,
) {
  let seen: Box | undefined;
  createEffect(
    on(layout, ({ boxes }) => {
      const now = seen && boxes[seen.index];
      if (now && seen!.index > 0 && now.top !== seen!.top) move(now.top - seen!.top);
    }),
  );
  createEffect(() => (seen = first()));
}

function dayName(time: string): string {
  const at = new Date(time);
  const year = at.getFullYear() === new Date().getFullYear() ? undefined : "numeric";
  const locale = language() === "en" ? "en-GB" : language();
  return at.toLocaleDateString(locale, { weekday: "long", day: "numeric", month: "long", year });
}
