// The total size of all files under a folder. The server computes it on request, so requests are throttled.

import { createEffect, createSignal, on, onCleanup, type Accessor } from "solid-js";
import { api } from "../api/client";
import { onEvents } from "../api/events";

/** The delay before a request, which lets the rows load first. */
const DELAY_MS = 200;
/** After a response, pause for this many times as long as the request took, up to a limit. */
const PAUSE_FACTOR = 20;
const MAX_PAUSE_MS = 2000;

const sleep = (ms: number) => new Promise((resolve) => setTimeout(resolve, ms));

/** Returns the size in bytes, or `undefined` while it is not known. */
export function createTotalSize(folder: Accessor<{ project: string; path: string }>) {
  const [bytes, setBytes] = createSignal<number>();

  createEffect(
    on(folder, ({ project, path }) => {
      const params = { project, path };
      let isActive = true;
      let isStale = false;
      let isLoading = false;

      /** Sends one request at a time, because a large folder keeps the server busy for a while. */
      async function load() {
        isStale = true;
        if (isLoading) return;
        isLoading = true;
        while (isStale) {
          await sleep(DELAY_MS);
          if (!isActive) return;
          isStale = false;
          const started = performance.now();
          // The file list already reports a folder that cannot be read.
          const entry = await api
            .get("/api/projects/{project}/files/{path}", { params, query: { meta: true } })
            .catch(() => undefined);
          if (isActive) setBytes(entry?.total_size ?? undefined);
          await sleep(Math.min(PAUSE_FACTOR * (performance.now() - started), MAX_PAUSE_MS));
        }
        isLoading = false;
      }

      setBytes(undefined);
      void load();
      onCleanup(() => (isActive = false));
      onCleanup(
        onEvents((events) => {
          if (!events || events.some((event) => event.project === project)) void load();
        }),
      );
    }),
  );
  return bytes;
}
