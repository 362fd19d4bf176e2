// Adapts a folder's state at a point in time to the `Folder` interface that lists render.

import { batch, createEffect, createMemo, createSignal, on, onCleanup, type Accessor } from "solid-js";
import type { Problem } from "../api/client";
import { onEvents } from "../api/events";
import type { Entry } from "../api/types";
import { sortEntries } from "../files/sort";
import type { Folder, FolderParams, RecentChanges } from "../files/folder";
import { compareWithPresent, deletedSince, type Comparison, type Deletions } from "./compare";

/** Changes within this window trigger a single comparison. */
const RELOAD_THROTTLE_MS = 500;

export interface SnapshotParams extends FolderParams {
  at: string;
}

export type Snapshot = ReturnType<typeof createSnapshot>;

/** Loads the snapshot described by `params`. The current rows stay until the next snapshot has loaded. */
export function createSnapshot(params: Accessor<SnapshotParams>) {
  const [compared, setCompared] = createSignal<Comparison[]>();
  const [deletions, setDeletions] = createSignal<Deletions>({ paths: [], hasMore: false });
  const [problem, setProblem] = createSignal<Problem>();
  let generation = 0;
  let timer: number | undefined;

  const key = createMemo(() => [params().project, params().path, params().at].join("\n"));
  createEffect(on(key, () => void reload()));
  onCleanup(
    onEvents(() => {
      timer ??= window.setTimeout(() => {
        timer = undefined;
        void reload();
      }, RELOAD_THROTTLE_MS);
    }),
  );
  onCleanup(() => (clearTimeout(timer), generation++));

  async function reload() {
    const current = ++generation;
    const { project, path, at } = params();
    let comparisons: Comparison[] = [];
    try {
      const pendingDeletions = deletedSince(project, path, at);
      // Avoid an unhandled rejection: this is awaited after the entries, which may fail first.
      pendingDeletions.catch(() => {});
      for await (const page of compareWithPresent(project, path, at)) {
        if (current !== generation) return;
        comparisons = [...comparisons, ...page];
        batch(() => (setProblem(undefined), setCompared(comparisons)));
      }
      const found = await pendingDeletions;
      if (current === generation) setDeletions(found);
    } catch (error) {
      if (current === generation) setProblem(error as Problem);
    }
  }

  const byPath = createMemo(() => new Map(compared()?.map((item) => [item.then.path, item])));
  const items = createMemo(() => sortEntries(compared()?.map(({ then }) => then) ?? [], params()));
  const folder: Folder = {
    params,
    total: () => compared()?.length,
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
  return { ...folder, params, compared: (entry: Entry) => byPath().get(entry.path), deletions };
}
