// The state of a folder listing. It loads pages as they scroll into view, and applies live changes.

import { batch, createComputed, createEffect, createSignal, on, onCleanup, type Accessor } from "solid-js";
import { api, type Problem } from "../api/client";
import { onEvents, type FileEvent } from "../api/events";
import type { Entry, EntryPage, MonthCount } from "../api/types";
import { isPointerBusy } from "../components/pointer";
import { me } from "../session/session";
import { parentOf } from "./paths";

/** `none` keeps the original order of a list that is not a folder. */
export type SortKey = "name" | "size" | "modified_at" | "taken_at" | "none";

export interface FolderParams {
  /** The project ID. */
  project: string;
  path: string;
  sort: SortKey;
  order: "asc" | "desc";
  /** The point in time to show. Absent for the present. */
  at?: string;
  /** True for a link with a download limit, which thumbnails would use up. */
  hidesThumbnails?: boolean;
}

/** Entries that someone else has just changed, by ID. */
export type RecentChanges = Map<string, { who: string | null; name: string }>;

export type Folder = Omit<ReturnType<typeof createFolder>, "months"> & {
  /** The number of files by month, if the server sorts the list by the date taken. */
  months?: Accessor<MonthCount[]>;
};

/** A list that the server pages like a folder. */
export interface EntrySource {
  request: (offset: number, limit: number) => Promise<EntryPage>;
  isAffectedBy: (event: FileEvent) => boolean;
}

const PAGE_SIZE = 100;
/** The page size for a range of entries, which is the most that the server allows. */
const RANGE_PAGE_SIZE = 1000;
const MAX_PARALLEL_REQUESTS = 3;
/** Remote changes within this window trigger a single request. */
const RELOAD_THROTTLE_MS = 250;
/** How long to wait before a page is requested again from an unreachable server. */
const RETRY_MS = 2000;
/** How often to reload a folder that contains locked files. */
const LOCK_POLL_MS = 10_000;
/** How long another user's change stays highlighted. */
const HIGHLIGHT_MS = 8000;

/** Loads the folder described by `params`, or else `source`, and reloads when `params` change. */
export function createFolder(params: Accessor<FolderParams>, source?: EntrySource) {
  const [months, setMonths] = createSignal<MonthCount[]>([]);
  const [total, setTotal] = createSignal<number>();
  const [problem, setProblem] = createSignal<Problem>();
  const [pages, setPages] = createSignal(new Map<number, Entry[]>(), { equals: false });
  const [recentChanges, setRecentChanges] = createSignal<RecentChanges>(new Map());
  /** The page numbers of each request in flight. */
  const pending = new Set<number[]>();
  let visibleRange = { first: 0, last: PAGE_SIZE - 1 };
  // Used to ignore responses to outdated requests.
  let generation = 0;
  let reloadTimer: number | undefined;

  // Runs before rendering. Otherwise the previous folder's rows would request thumbnails from the wrong
  // project.
  createComputed(
    on(params, (next, previous) => {
      const isSameFolder = previous && next.project === previous.project && next.path === previous.path;
      visibleRange = { first: 0, last: PAGE_SIZE - 1 };
      // When only the order changes, keep the old rows until the new ones arrive. A different folder starts
      // empty, and so does a gallery, which would otherwise load thumbnails that it does not need.
      if (!isSameFolder || next.sort === "taken_at")
        batch(() => (setTotal(undefined), setPages(new Map()), setRecentChanges(new Map())));
      void reload();
    }),
  );
  createEffect(() => {
    // Poll while files are locked, because the server sends no event when a lock is released or expires.
    if (![...pages().values()].flat().some((entry) => entry.locked_by)) return;
    const timer = setTimeout(reloadSoon, LOCK_POLL_MS);
    onCleanup(() => clearTimeout(timer));
  });
  onCleanup(onEvents(applyEvents));
  onCleanup(() => {
    clearTimeout(reloadTimer);
    generation += 1;
  });

  function request(offset: number, length: number): Promise<EntryPage> {
    if (source) return source.request(offset, length);

    const { project, path, sort, order } = params();
    const query = {
      path,
      sort: sort === "none" ? undefined : sort,
      order,
      offset,
      limit: length,
    };
    return api.get("/api/projects/{project}/entries", { params: { project }, query });
  }

  function visiblePages(): number[] {
    const [first, last] = [visibleRange.first, visibleRange.last].map((row) => Math.floor(row / PAGE_SIZE));
    return Array.from({ length: last! - first! + 1 }, (_, index) => first! + index);
  }

  /** Reloads the visible pages. The current rows stay until the responses arrive. */
  async function reload() {
    generation += 1;
    pending.clear();

    // New photos push the entries that a gallery needs onto the next page.
    const wanted = visiblePages();
    if (params().sort === "taken_at") wanted.push(wanted.at(-1)! + 1);
    await load(wanted, true);
  }

  /** Reuses the existing objects for unchanged entries, so that their thumbnails stay on screen. */
  function reuseUnchanged(items: Entry[]): Entry[] {
    const entriesById = new Map([...pages().values()].flat().map((entry) => [entry.id, entry]));
    return items.map((item) => {
      const last = entriesById.get(item.id);
      return last && JSON.stringify(last) === JSON.stringify(item) ? last : item;
    });
  }

  function loadMissing() {
    const requested = [...pending].flat();
    const missing = visiblePages().filter((page) => !pages().has(page) && !requested.includes(page));
    if (missing.length > 0 && pending.size < MAX_PARALLEL_REQUESTS) void load(missing, false);
  }

  /** Loads the pages from the first wanted one to the last, as far as they fit in one request. */
  async function load(wanted: number[], isReload: boolean) {
    const current = generation;
    const first = wanted[0]!;
    const count = Math.min(wanted.at(-1)! + 1 - first, RANGE_PAGE_SIZE / PAGE_SIZE);
    const numbers = Array.from({ length: count }, (_, index) => first + index);

    pending.add(numbers);
    try {
      const response = await request(first * PAGE_SIZE, count * PAGE_SIZE);
      if (current !== generation) return;
      store(numbers, response, isReload);
    } catch (error) {
      if (current !== generation) return;
      // A lost connection must not cost the user their place in the list.
      const isTransient = !isReload && (error as Problem).status === 0;
      if (!isTransient) {
        setProblem(error as Problem);
        pending.delete(numbers);
        return;
      }
      await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
    }

    pending.delete(numbers);
    if (current === generation) loadMissing();
  }

  function store(numbers: number[], response: EntryPage, isReload: boolean) {
    // The entries of the other pages have moved. A guest gets no event that says so.
    if (!isReload && response.total !== total()) reloadSoon();

    const items = reuseUnchanged(response.items);
    const loaded = isReload ? new Map<number, Entry[]>() : pages();
    for (const [index, page] of numbers.entries()) {
      const entries = items.slice(index * PAGE_SIZE, (index + 1) * PAGE_SIZE);
      // If the server has cut the response short, the remaining pages are requested again.
      if (index > 0 && entries.length < PAGE_SIZE && response.next_cursor) break;
      loaded.set(page, entries);
    }

    batch(() => {
      if (isReload) setProblem(undefined);
      setTotal(response.total);
      setMonths(response.months ?? []);
      setPages(loaded);
    });
  }

  /** Applies remote changes. `null` means that events may have been missed. */
  function applyEvents(events: FileEvent[] | null) {
    if (source) {
      if (!events || events.some(source.isAffectedBy)) reloadSoon();
      return;
    }

    const { project, path } = params();
    const isHere = (candidate: string | null) =>
      candidate !== null && candidate !== "" && parentOf(candidate) === path;
    const inProject = events?.filter((event) => event.project === project);
    const folderEvents = inProject?.filter((event) => isHere(event.path) || isHere(event.old_path));
    if (inProject) forgetOwnTokens(inProject);
    if (folderEvents?.length === 0) return;
    if (folderEvents) markChanged(folderEvents);
    if (!folderEvents?.every(replaceInPlace)) reloadSoon();
  }

  /** Keeps the user's own changes in a subfolder, such as uploads, from blocking its deletion. */
  function forgetOwnTokens(events: FileEvent[]) {
    const own = events.filter((event) => event.by?.user === me()?.user);
    for (const entry of [...pages().values()].flat()) {
      if (entry.change_token && own.some((event) => event.path?.startsWith(`${entry.path}/`))) {
        delete entry.change_token;
        // Only a new token protects the changes that others make from now on.
        reloadSoon();
      }
    }
  }

  /** Updates an entry without moving it. Returns false if the order may have changed. */
  function replaceInPlace(event: FileEvent): boolean {
    const { entry } = event;
    if (event.type !== "file_updated" || !entry || params().sort !== "name") return false;
    for (const items of pages().values()) {
      const index = items.findIndex((item) => item.id === entry.id && item.name === entry.name);
      if (index < 0) continue;
      // Keep the existing `on_devices`. Events go to all members, so they do not list this user's devices.
      const { on_devices, change_token } = items[index]!;
      items[index] = { ...entry, on_devices, change_token: entry.change_token ?? change_token };
      setPages((loadedPages) => loadedPages);
      return true;
    }
    return false;
  }

  function markChanged(events: FileEvent[]) {
    const marked = events.flatMap(({ entry, by }) =>
      entry && by?.user !== me()?.user
        ? [[entry.id, { who: by?.user ?? null, name: entry.name }] as const]
        : [],
    );
    if (marked.length === 0) return;
    setRecentChanges((previous) => new Map([...previous, ...marked]));
    const ids = new Set(marked.map(([id]) => id));
    setTimeout(
      () => setRecentChanges((previous) => new Map([...previous].filter(([id]) => !ids.has(id)))),
      HIGHLIGHT_MS,
    );
  }

  function reloadSoon() {
    reloadTimer ??= window.setTimeout(() => {
      reloadTimer = undefined;
      // Let a slow load finish, or a steady stream of changes would discard every response. The rows must also
      // not move just before a click.
      if (pending.size > 0 || isPointerBusy()) reloadSoon();
      else void reload();
    }, RELOAD_THROTTLE_MS);
  }

  /** Returns the entry at an index, or `undefined` until it has loaded. */
  const row = (index: number) => pages().get(Math.floor(index / PAGE_SIZE))?.[index % PAGE_SIZE];

  /**
   * Returns the entries in an inclusive index range, fetching them if necessary. Before each request,
   * `onProgress` receives the number of entries so far, and can throw to stop.
   */
  async function getRange(first: number, last: number, onProgress?: (count: number) => void) {
    const found: Entry[] = [];
    for (let index = first; index <= last; index = first + found.length) {
      const loaded = row(index);
      if (loaded) {
        found.push(loaded);
        continue;
      }
      onProgress?.(found.length);
      const { items } = await request(index, Math.min(last + 1 - index, RANGE_PAGE_SIZE));
      if (items.length === 0) break;
      found.push(...items);
    }
    return found;
  }

  /** Returns the index of an entry, if it is loaded. */
  function indexOf(id: string): number | undefined {
    for (const [page, items] of pages()) {
      const index = items.findIndex((item) => item.id === id);
      if (index >= 0) return page * PAGE_SIZE + index;
    }
    return undefined;
  }

  return {
    params,
    total,
    months,
    problem,
    recentChanges,
    reload,
    getRange,
    indexOf,
    /** The loaded pages by number. This signal changes whenever entries load. */
    pages,
    row,
    /** Records which rows are visible, and loads any that are missing. */
    setVisibleRange(first: number, last: number) {
      visibleRange = { first, last };
      loadMissing();
    },
  };
}
