// A folder as it was at a time, in the form in which a list shows a folder.

import { batch, createEffect, createMemo, createSignal, on, onCleanup, type Accessor } from "solid-js";
import type { Problem } from "../api/call";
import { onEvents } from "../api/events";
import type { Entry } from "../api/types";
import { arranged, arrangedMax } from "../files/arranged";
import type { Folder, FolderAddress, Fresh } from "../files/folder";
import { compare, deletedSince, type Compared, type Deletions } from "./compare";

/** Several changes within this time, in milliseconds, cause one comparison. */
const reloadInterval = 500;

export interface PastAddress extends FolderAddress {
  at: string;
}

export type PastFolder = ReturnType<typeof createPastFolder>;

/** Shows the folder at `address`. What is shown stays until the state of another time is there. */
export function createPastFolder(address: Accessor<PastAddress>) {
  const [compared, setCompared] = createSignal<Compared[]>();
  const [deletions, setDeletions] = createSignal<Deletions>({ paths: [], isPart: false });
  const [problem, setProblem] = createSignal<Problem>();
  let generation = 0;
  let timer: number | undefined;

  const place = createMemo(() => [address().project, address().path, address().at].join("\n"));
  createEffect(on(place, () => void reload()));
  onCleanup(
    onEvents(() => {
      timer ??= window.setTimeout(() => {
        timer = undefined;
        void reload();
      }, reloadInterval);
    }),
  );
  onCleanup(() => (clearTimeout(timer), generation++));

  async function reload() {
    const own = ++generation;
    const { project, path, at } = address();
    let all: Compared[] = [];
    try {
      const since = deletedSince(project, path, at);
      // It is awaited after the entries, which may fail first.
      since.catch(() => {});
      for await (const page of compare(project, path, at)) {
        if (own !== generation) return;
        all = [...all, ...page];
        batch(() => (setProblem(undefined), setCompared(all)));
      }
      const found = await since;
      if (own === generation) setDeletions(found);
    } catch (error) {
      if (own === generation) setProblem(error as Problem);
    }
  }

  const byPath = createMemo(() => new Map(compared()?.map((one) => [one.then.path, one])));
  const items = createMemo(() => sorted(compared()?.map(({ then }) => then) ?? [], address()));
  const folder: Folder = {
    address,
    total: () => compared()?.length,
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
  return { ...folder, address, compared: (entry: Entry) => byPath().get(entry.path), deletions };
}

/** The server has the past by name only. */
function sorted(entries: Entry[], { sort, order }: FolderAddress): Entry[] {
  if (sort === "name" && entries.length <= arrangedMax) return arranged(entries, order);
  const value = (entry: Entry) => (sort === "size" ? entry.size : Date.parse(entry.modified_at));
  const ascending = sort === "name" ? entries : entries.toSorted((one, other) => value(one) - value(other));
  return order === "desc" ? ascending.toReversed() : ascending;
}
