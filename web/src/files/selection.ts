// A folder's selected entries, and the active entry that the keyboard acts on. Both are tracked by ID, so
// they survive when others add, rename or remove entries.

import { createEffect, createMemo, createSignal, on, onCleanup, untrack } from "solid-js";
import type { Entry } from "../api/types";
import { hideProgress, showError, showProgress } from "../components/toasts";
import { coreTexts } from "../i18n";
import type { Folder } from "./folder";

export type Selection = ReturnType<typeof createSelection>;

export function createSelection(folder: Folder) {
  const [selected, setSelected] = createSignal<ReadonlyMap<string, Entry>>(new Map());
  const [active, setActiveIndex] = createSignal(0);
  /** The ID of the active entry once it has loaded, and whether to select it at that point. */
  let activeId: string | undefined;
  let selectWhenLoaded = false;
  /** The start of a range selection. */
  let anchor = 0;
  let anchorId: string | undefined;
  /** Stops the range selection that is still loading, so that it cannot replace a later selection. */
  let loading: AbortController | undefined;
  const stopLoading = () => loading?.abort();
  createEffect(on(folder.params, () => onCleanup(stopLoading)));

  const folderKey = createMemo(() =>
    [folder.params().project, folder.params().path, folder.params().at].join("\n"),
  );
  createEffect(
    on(folderKey, () => {
      setSelected(new Map());
      setActive(0);
      activeId = anchorId = undefined;
      anchor = 0;
    }),
  );
  // Others may have renamed or changed the selected entries.
  createEffect(() => {
    for (const items of folder.pages().values()) {
      const changed = items.filter((item) => (selected().get(item.id) ?? item) !== item);
      if (changed.length > 0) setSelected((old) => new Map([...old, ...changed.map(byId)]));
    }
  });

  createEffect(on(folder.pages, followActive));

  /** Follows the active entry when it moves. Otherwise a key would act on whichever entry took its index. */
  function followActive() {
    const entry = folder.row(active());
    if (selectWhenLoaded && entry) setSelected(new Map([byId(entry)]));
    if (selectWhenLoaded) return void (entry && setActive(active()));
    const index = activeId === undefined ? undefined : folder.indexOf(activeId);
    if (index === undefined)
      return setActiveIndex(Math.max(0, Math.min(active(), (folder.total() ?? 1) - 1)));
    anchor += index - active();
    setActiveIndex(index);
  }

  function setActive(index: number) {
    activeId = untrack(() => folder.row(index)?.id);
    selectWhenLoaded = false;
    setActiveIndex(index);
  }

  /** Selects an inclusive index range, and shows the progress if entries have to be loaded. */
  async function selectRange(first: number, last: number, trim = (all: Entry[]) => all) {
    stopLoading();
    const controller = (loading = new AbortController());
    const { signal } = controller;
    try {
      const all = await folder.getRange(first, last, (count) => {
        signal.throwIfAborted();
        signal.addEventListener("abort", hideProgress);
        showProgress(coreTexts().files.selectionBar.selecting(count, last + 1 - first), stopLoading);
      });
      if (!signal.aborted) setSelected(new Map(trim(all).map(byId)));
    } catch (error) {
      if (!signal.aborted) showError(error);
    }
    controller.abort();
  }

  const byId = (entry: Entry) => [entry.id, entry] as const;

  return {
    selected,
    active,
    entries: () => [...selected().values()],
    has: (id: string) => selected().has(id),
    /** Makes an entry active and the only selected one. If `shouldSelect` is false, selects nothing. */
    selectOnly(index: number, shouldSelect = true) {
      stopLoading();
      const entry = folder.row(index);
      anchor = index;
      anchorId = entry?.id;
      setActive(index);
      selectWhenLoaded = !entry && shouldSelect;
      setSelected(new Map(entry && shouldSelect ? [byId(entry)] : []));
    },
    toggle(index: number) {
      stopLoading();
      const entry = folder.row(index);
      anchor = index;
      anchorId = entry?.id;
      setActive(index);
      if (!entry) return;
      const next = new Map(selected());
      if (!next.delete(entry.id)) next.set(entry.id, entry);
      setSelected(next);
    },
    /** Selects the range from the anchor to `index`. */
    extendTo(index: number) {
      setActive(index);
      return selectRange(Math.min(anchor, index), Math.max(anchor, index), (all) => {
        // Other changes may have moved the anchor while its page was not loaded.
        const isAnchor = (entry: Entry) => entry.id === anchorId;
        if (!all.some(isAnchor)) return all;
        return anchor <= index
          ? all.slice(all.findIndex(isAnchor))
          : all.slice(0, all.findLastIndex(isAnchor) + 1);
      });
    },
    selectAll: () => selectRange(0, (folder.total() ?? 0) - 1),
    clear: () => (stopLoading(), setSelected(new Map())),
  };
}
