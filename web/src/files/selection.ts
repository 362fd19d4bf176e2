// The selected entries of a folder, and the one that the keys act on. Both belong to ids, so they stay when
// others add, rename or remove entries.

import { createEffect, createMemo, createSignal, on, untrack } from "solid-js";
import type { Entry } from "../api/types";
import type { Folder } from "./folder";

export type Selection = ReturnType<typeof createSelection>;

export function createSelection(folder: Folder) {
  const [picked, setPicked] = createSignal<ReadonlyMap<string, Entry>>(new Map());
  const [active, setPlace] = createSignal(0);
  /** The id of the active entry, once it is loaded, and whether it is to be selected then. */
  let activeId: string | undefined;
  let isAwaited = false;
  /** Where a range begins. */
  let anchor = 0;

  createEffect(
    on(
      createMemo(() => [folder.address().project, folder.address().path, folder.address().at].join("\n")),
      () => (setPicked(new Map()), setActive(0), (activeId = undefined), (anchor = 0)),
    ),
  );
  // Others may have renamed or changed what is selected.
  createEffect(() => {
    for (const items of folder.pages().values()) {
      const changed = items.filter((item) => (picked().get(item.id) ?? item) !== item);
      if (changed.length > 0) setPicked((old) => new Map([...old, ...changed.map(byId)]));
    }
  });

  createEffect(on(folder.pages, followActive));

  /** Otherwise, a key would act on the entry that has moved to the place of the active one. */
  function followActive() {
    const entry = folder.row(active());
    if (isAwaited && entry) setPicked(new Map([byId(entry)]));
    if (isAwaited) return void (entry && setActive(active()));
    const place = activeId === undefined ? undefined : folder.placeOf(activeId);
    if (place === undefined) return setPlace(Math.max(0, Math.min(active(), (folder.total() ?? 1) - 1)));
    anchor += place - active();
    setPlace(place);
  }

  function setActive(index: number) {
    activeId = untrack(() => folder.row(index)?.id);
    isAwaited = false;
    setPlace(index);
  }

  const byId = (entry: Entry) => [entry.id, entry] as const;

  return {
    picked,
    active,
    entries: () => [...picked().values()],
    has: (id: string) => picked().has(id),
    /** Makes an entry the only selected one, or none. */
    only(index: number, isPicked = true) {
      const entry = folder.row(index);
      anchor = index;
      setActive(index);
      isAwaited = !entry && isPicked;
      setPicked(new Map(entry && isPicked ? [byId(entry)] : []));
    },
    toggle(index: number) {
      const entry = folder.row(index);
      anchor = index;
      setActive(index);
      if (!entry) return;
      const next = new Map(picked());
      if (!next.delete(entry.id)) next.set(entry.id, entry);
      setPicked(next);
    },
    /** Selects all from where the last selection began. */
    async extend(index: number) {
      setActive(index);
      const all = await folder.between(Math.min(anchor, index), Math.max(anchor, index));
      setPicked(new Map(all.map(byId)));
    },
    async all() {
      const all = await folder.between(0, (folder.total() ?? 0) - 1);
      setPicked(new Map(all.map(byId)));
    },
    none: () => setPicked(new Map()),
  };
}
