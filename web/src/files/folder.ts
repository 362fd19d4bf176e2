// A folder as a page shows it. Its parts are loaded when they are looked at, and follow what others change.

import { batch, createComputed, createEffect, createSignal, on, onCleanup, type Accessor } from "solid-js";
import { call, ofProject, type Problem } from "../api/call";
import { onEvents, type FileEvent } from "../api/events";
import type { Entry, EntryPage } from "../api/types";
import { isPointerBusy } from "../parts/pointer";
import { me } from "../session/session";
import { arranged, arrangedMax } from "./arranged";
import { parentOf } from "./paths";

/** `none` is the own order of a list that is not a folder. */
export type SortKey = "name" | "size" | "modified_at" | "none";

export interface FolderAddress {
  /** The id of the project. */
  project: string;
  path: string;
  sort: SortKey;
  order: "asc" | "desc";
  /** The time that is shown, unless it is now. */
  at?: string;
}

/** Who else changed an entry a moment ago. */
export type Fresh = Map<string, { who: string | null; name: string }>;

export type Folder = ReturnType<typeof createFolder>;

const pageLength = 100;
const requestsMax = 3;
/** Several changes of others within this time, in milliseconds, cause one request. */
const reloadInterval = 250;
/** How often a folder with locked files is loaded again, in milliseconds. */
const lockInterval = 10_000;
/** How long a change of another user is marked, in milliseconds. */
const freshFor = 8000;

/** Shows the folder at `address`, and another one when that changes. */
export function createFolder(address: Accessor<FolderAddress>) {
  const [total, setTotal] = createSignal<number>();
  const [problem, setProblem] = createSignal<Problem>();
  const [pages, setPages] = createSignal(new Map<number, Entry[]>(), { equals: false });
  const [fresh, setFresh] = createSignal<Fresh>(new Map());
  const pending = new Set<number>();
  let looked = { first: 0, last: pageLength - 1 };
  // Answers to requests for an earlier state are ignored.
  let generation = 0;
  let reloadTimer: number | undefined;

  // Before the page changes: rows of the last folder would ask another project for their pictures.
  createComputed(
    on(address, (now, before) => {
      const isSameFolder = before && now.project === before.project && now.path === before.path;
      looked = { first: 0, last: pageLength - 1 };
      // The old order stays until the new one is there. Another folder begins empty.
      if (!isSameFolder) batch(() => (setTotal(undefined), setPages(new Map()), setFresh(new Map())));
      void reload();
    }),
  );
  createEffect(() => {
    // No event says that a lock has ended.
    if (![...pages().values()].flat().some((entry) => entry.locked_by)) return;
    const timer = setTimeout(reloadSoon, lockInterval);
    onCleanup(() => clearTimeout(timer));
  });
  onCleanup(onEvents(follow));
  onCleanup(() => clearTimeout(reloadTimer));

  function request(page: number, length = pageLength): Promise<EntryPage> {
    const { project, path, sort, order } = address();
    const query = { path, sort, order, offset: page * pageLength, limit: length };
    return call<EntryPage>("GET", ofProject(project, "entries"), { query });
  }

  function visiblePages(): number[] {
    const [first, last] = [looked.first, looked.last].map((row) => Math.floor(row / pageLength));
    return Array.from({ length: last! - first! + 1 }, (_, at) => first! + at);
  }

  /** Loads all that is visible again. What is shown stays until the answers are there. */
  async function reload() {
    const own = ++generation;
    pending.clear();
    try {
      const { total, loaded } = await requestVisible();
      if (own !== generation) return;
      batch(() => {
        setProblem(undefined);
        setTotal(total);
        setPages(new Map(loaded.map(([page, items]) => [page, kept(items)])));
      });
      loadMissing();
    } catch (error) {
      if (own === generation) setProblem(error as Problem);
    }
  }

  /** Returns the visible pages by their numbers, or all of a small folder. */
  async function requestVisible(): Promise<{ total: number; loaded: [number, Entry[]][] }> {
    const { sort, order } = address();
    const wanted = visiblePages();
    const answers = await Promise.all(wanted.map((page) => request(page)));
    let whole = answers[0]!;
    const isSmall = sort === "name" && whole.total <= arrangedMax;
    if (isSmall && whole.items.length < whole.total) whole = await request(0, arrangedMax);
    if (!isSmall || whole.items.length < whole.total) {
      return { total: whole.total, loaded: wanted.map((page, at) => [page, answers[at]!.items]) };
    }
    const all = arranged(whole.items, order);
    const part = (page: number) => all.slice(page * pageLength, (page + 1) * pageLength);
    const length = Math.floor(all.length / pageLength) + 1;
    return { total: all.length, loaded: Array.from({ length }, (_, page) => [page, part(page)]) };
  }

  /** Returns the known objects for entries that have not changed, so that pictures of them stay. */
  function kept(items: Entry[]): Entry[] {
    const known = new Map([...pages().values()].flat().map((entry) => [entry.id, entry]));
    return items.map((item) => {
      const last = known.get(item.id);
      return last && JSON.stringify(last) === JSON.stringify(item) ? last : item;
    });
  }

  function loadMissing() {
    const missing = visiblePages().filter((page) => !pages().has(page) && !pending.has(page));
    for (const page of missing.slice(0, requestsMax - pending.size)) void load(page);
  }

  async function load(page: number) {
    const own = generation;
    pending.add(page);
    try {
      const answer = await request(page);
      if (own !== generation) return;
      pending.delete(page);
      batch(() => {
        setTotal(answer.total);
        setPages((known) => known.set(page, answer.items));
      });
      loadMissing();
    } catch (error) {
      if (own === generation) setProblem(error as Problem);
    }
  }

  /** Applies what others changed. `null` means that events may be missing. */
  function follow(events: FileEvent[] | null) {
    const { project, path } = address();
    const isHere = (place: string | null) => place !== null && place !== "" && parentOf(place) === path;
    const own = events?.filter((event) => event.project === project);
    const here = own?.filter((event) => isHere(event.path) || isHere(event.old_path));
    if (here?.length === 0) return;
    if (here) markFresh(here);
    if (!here?.every(replace)) reloadSoon();
  }

  /** Replaces an entry that has kept its place. Returns false if the order may have changed. */
  function replace(event: FileEvent): boolean {
    const { entry } = event;
    if (event.type !== "file_updated" || !entry || address().sort !== "name") return false;
    for (const items of pages().values()) {
      const at = items.findIndex((item) => item.id === entry.id && item.name === entry.name);
      if (at < 0) continue;
      // Events are for all members, so they name no devices of this user.
      items[at] = { ...entry, on_devices: items[at]!.on_devices };
      setPages((known) => known);
      return true;
    }
    return false;
  }

  function markFresh(events: FileEvent[]) {
    const marked = events.flatMap(({ entry, by }) =>
      entry && by?.user !== me()?.user
        ? [[entry.id, { who: by?.user ?? null, name: entry.name }] as const]
        : [],
    );
    if (marked.length === 0) return;
    setFresh((known) => new Map([...known, ...marked]));
    const ids = new Set(marked.map(([id]) => id));
    setTimeout(() => setFresh((known) => new Map([...known].filter(([id]) => !ids.has(id)))), freshFor);
  }

  function reloadSoon() {
    reloadTimer ??= window.setTimeout(() => {
      reloadTimer = undefined;
      // Otherwise, the click would hit another row.
      if (isPointerBusy()) reloadSoon();
      else void reload();
    }, reloadInterval);
  }

  /** Returns the entries of a part of the folder, for a selection. */
  async function between(first: number, last: number): Promise<Entry[]> {
    const found: Entry[] = [];
    for (let page = Math.floor(first / pageLength); page * pageLength <= last; page++) {
      const items = pages().get(page) ?? (await request(page)).items;
      found.push(
        ...items.filter((_, at) => at + page * pageLength >= first && at + page * pageLength <= last),
      );
    }
    return found;
  }

  /** Returns the place of an entry among those that are loaded. */
  function placeOf(id: string): number | undefined {
    for (const [page, items] of pages()) {
      const at = items.findIndex((item) => item.id === id);
      if (at >= 0) return page * pageLength + at;
    }
    return undefined;
  }

  return {
    address,
    total,
    problem,
    fresh,
    reload,
    between,
    placeOf,
    /** Changes when other entries are loaded. */
    pages,
    /** Returns an entry, or `undefined` until it is loaded. */
    row: (index: number) => pages().get(Math.floor(index / pageLength))?.[index % pageLength],
    /** Loads what is visible. */
    look(first: number, last: number) {
      looked = { first, last };
      loadMissing();
    },
  };
}
