// The size of all files below a folder. The server adds them up when it is asked, so this asks rarely.

import { createEffect, createSignal, on, onCleanup, type Accessor } from "solid-js";
import { call, ofProject } from "../api/call";
import { onEvents } from "../api/events";
import type { Entry } from "../api/types";

/** Lets the rows come first, in milliseconds. */
const firstDelay = 200;
/** Changes within this time, in milliseconds, cause one request. */
const interval = 2000;

/** Returns the size in bytes, or `undefined` while it is not known. */
export function createTotalSize(folder: Accessor<{ project: string; path: string }>) {
  const [bytes, setBytes] = createSignal<number>();
  let timer: number | undefined;

  function loadAfter(delay: number) {
    const asked = folder();
    timer ??= window.setTimeout(async () => {
      timer = undefined;
      const address = ofProject(asked.project, "files", ...asked.path.split("/"));
      // The list says it if the folder cannot be read.
      const entry = await call<Entry>("GET", address, { query: { meta: true } }).catch(() => undefined);
      const isShown = asked.project === folder().project && asked.path === folder().path;
      if (isShown) setBytes(entry?.total_size ?? undefined);
    }, delay);
  }

  createEffect(
    on(folder, () => {
      setBytes(undefined);
      loadAfter(firstDelay);
      onCleanup(() => (clearTimeout(timer), (timer = undefined)));
    }),
  );
  onCleanup(
    onEvents((events) => {
      if (!events || events.some(({ project }) => project === folder().project)) loadAfter(interval);
    }),
  );
  return bytes;
}
