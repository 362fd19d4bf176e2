// Adapts entries from several folders and projects, such as search results or starred files, to the `Folder`
// interface that lists render.

import { createEffect, createMemo, createSignal, on, onCleanup, type Accessor } from "solid-js";
import { route } from "../router";
import type { Problem } from "../api/client";
import { onEvents } from "../api/events";
import type { PlacedEntry } from "../api/types";
import type { Folder, FolderParams, RecentChanges, SortKey } from "./folder";
import { sortEntries } from "./sort";

/** Changes within this window trigger a single request. */
const RELOAD_THROTTLE_MS = 500;

export interface CollectionResult {
  items: PlacedEntry[];
  /** The total count, or `null` if there are more than were loaded. */
  total?: number | null;
}

/** Holds the result of `load`, and reloads it when `query` or any file changes. */
export function createCollection<Query>(
  query: Accessor<Query>,
  load: (query: Query) => Promise<CollectionResult>,
) {
  const [loaded, setLoaded] = createSignal<CollectionResult>();
  const [problem, setProblem] = createSignal<Problem>();
  let generation = 0;
  let isLoading = false;
  let timer: ReturnType<typeof setTimeout> | undefined;

  async function reload() {
    const current = ++generation;
    isLoading = true;
    try {
      const result = await load(query());
      if (current !== generation) return;
      setProblem(undefined);
      // Reuse the objects of unchanged entries, so that their thumbnails stay on screen.
      const unchanged = new Map(loaded()?.items.map((item) => [JSON.stringify(item), item]));
      // IDs are unique only within a project.
      const items = result.items.map((item) => ({ ...item, id: `${item.project}:${item.id}` }));
      setLoaded({ ...result, items: items.map((item) => unchanged.get(JSON.stringify(item)) ?? item) });
    } catch (error) {
      if (current === generation) setProblem(error as Problem);
    } finally {
      if (current === generation) isLoading = false;
    }
  }

  function reloadSoon() {
    timer ??= setTimeout(() => {
      timer = undefined;
      // Let a slow load finish, or a steady stream of changes would discard every result.
      if (isLoading) reloadSoon();
      else void reload();
    }, RELOAD_THROTTLE_MS);
  }

  createEffect(on(query, () => void reload()));
  onCleanup(onEvents(reloadSoon));
  onCleanup(() => clearTimeout(timer));

  /** Keeps the collection's own order until the user chooses another. */
  const sort = () => route().query.get("sort") as SortKey | null;
  const order = () => (route().query.get("order") === "desc" ? "desc" : "asc");
  const params = (): FolderParams => ({ project: "", path: "", sort: sort() ?? "none", order: order() });
  const items = createMemo(() => {
    const all = loaded()?.items ?? [];
    if (params().sort === "none") return all;
    const { compare } = new Intl.Collator("en", { numeric: true });
    const byName = all.toSorted((a, b) => compare(a.name, b.name));
    return sortEntries(byName, params());
  });
  const folder: Folder = {
    params,
    total: () => loaded()?.items.length,
    problem,
    recentChanges: (): RecentChanges => new Map(),
    reload,
    getRange: async (first, last) => items().slice(first, last + 1),
    indexOf(id) {
      const index = items().findIndex((item) => item.id === id);
      return index < 0 ? undefined : index;
    },
    pages: () => new Map([[0, items()]]),
    row: (index) => items()[index],
    setVisibleRange() {},
  };
  return { ...folder, loaded };
}
