// The total size of all files under a folder. The server computes it on request, so requests are throttled.

import { createEffect, createSignal, on, onCleanup, type Accessor } from "solid-js";
import { api } from "../api/client";
import { onEvents } from "../api/events";

/** The delay before the first request, which lets the rows load first. */
const INITIAL_DELAY_MS = 200;
/** The pause between a response and the next request. */
const INTERVAL_MS = 2000;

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
      async function loadAfter(delay: number) {
        isStale = true;
        if (isLoading) return;
        isLoading = true;
        for (; isStale; delay = INTERVAL_MS) {
          await new Promise((resolve) => setTimeout(resolve, delay));
          if (!isActive) return;
          isStale = false;
          // The file list already reports a folder that cannot be read.
          const entry = await api
            .get("/api/projects/{project}/files/{path}", { params, query: { meta: true } })
            .catch(() => undefined);
          if (isActive) setBytes(entry?.total_size ?? undefined);
        }
        isLoading = false;
      }

      setBytes(undefined);
      void loadAfter(INITIAL_DELAY_MS);
      onCleanup(() => (isActive = false));
      onCleanup(
        onEvents((events) => {
          if (!events || events.some((event) => event.project === project)) void loadAfter(INTERVAL_MS);
        }),
      );
    }),
  );
  return bytes;
}
