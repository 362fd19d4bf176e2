// Entries of several folders and projects, in the form in which a list shows a folder: results of a search,
// and what the user has marked.

import { createEffect, createMemo, createSignal, on, onCleanup, type Accessor } from "solid-js";
import { address } from "../address";
import type { Problem } from "../api/call";
import { onEvents } from "../api/events";
import type { PlacedEntry } from "../api/types";
import type { Folder, FolderAddress, Fresh, SortKey } from "./folder";

/** Several changes within this time, in milliseconds, cause one request. */
const reloadInterval = 500;

export interface Loaded {
  items: PlacedEntry[];
  /** How many there are; `null` for more than are loaded. */
  total: number | null;
}

export type Collection = ReturnType<typeof createCollection>;

/** Shows what `load` returns, and loads it again when `asked` or a file changes. */
export function createCollection<Asked>(asked: Accessor<Asked>, load: (asked: Asked) => Promise<Loaded>) {
  const [loaded, setLoaded] = createSignal<Loaded>();
  const [problem, setProblem] = createSignal<Problem>();
  let generation = 0;
  let timer: number | undefined;

  async function reload() {
    const own = ++generation;
    try {
      const answer = await load(asked());
      if (own !== generation) return;
      setProblem(undefined);
      // Ids are those of a project.
      setLoaded({
        ...answer,
        items: answer.items.map((item) => ({ ...item, id: `${item.project}:${item.id}` })),
      });
    } catch (error) {
      if (own === generation) setProblem(error as Problem);
    }
  }

  createEffect(on(asked, () => void reload()));
  onCleanup(
    onEvents(() => {
      timer ??= window.setTimeout(() => {
        timer = undefined;
        void reload();
      }, reloadInterval);
    }),
  );
  onCleanup(() => clearTimeout(timer));

  /** The order of the list itself, until the user chooses another one. */
  const sort = () => address().query.get("sort") as SortKey | null;
  const order = () => (address().query.get("order") === "desc" ? "desc" : "asc");
  const items = createMemo(() => sorted(loaded()?.items ?? [], sort(), order()));
  const shown = (): FolderAddress => ({ project: "", path: "", sort: sort() ?? "none", order: order() });
  const folder: Folder = {
    address: shown,
    total: () => loaded()?.items.length,
    problem,
    fresh: (): Fresh => new Map(),
    reload,
    between: async (first, last) => items().slice(first, last + 1),
    placeOf(id) {
      const at = items().findIndex((item) => item.id === id);
      return at < 0 ? undefined : at;
    },
    pages: () => new Map([[0, items()]]),
    row: (index) => items()[index],
    look() {},
  };
  return { ...folder, loaded };
}

function sorted(items: PlacedEntry[], by: SortKey | null, order: "asc" | "desc"): PlacedEntry[] {
  if (!by || by === "none") return items;
  const sign = order === "asc" ? 1 : -1;
  const compare = (one: PlacedEntry, other: PlacedEntry) =>
    by === "size" ? one.size - other.size : one[by].localeCompare(other[by]);
  return [...items].sort((one, other) => sign * compare(one, other));
}
