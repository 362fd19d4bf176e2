// Polls for state that no event reports.

import { createSignal, onCleanup, untrack } from "solid-js";

/** The minimum time between a response and the next request. */
const MIN_INTERVAL_MS = 1500;
/**
 * After a slow response, the pause is the response time multiplied by this factor. The pause is at most
 * `BACKOFF_FACTOR * MIN_INTERVAL_MS`.
 */
const BACKOFF_FACTOR = 5;

/** Calls `load` repeatedly while the page is visible. Returns an accessor for the latest value. */
export function createPoll<Value>(load: () => Promise<Value>): () => Value | undefined {
  const [value, setValue] = createSignal<Value>();
  let isDisposed = false;
  async function poll() {
    if (isDisposed) return;
    const startedAt = performance.now();
    try {
      const loaded = document.hidden ? value() : await load();
      setValue(() => loaded);
    } catch {
      // The next request may succeed.
    }
    setTimeout(
      poll,
      Math.max(MIN_INTERVAL_MS, Math.min(performance.now() - startedAt, MIN_INTERVAL_MS) * BACKOFF_FACTOR),
    );
  }
  void untrack(poll);
  onCleanup(() => (isDisposed = true));
  return value;
}
