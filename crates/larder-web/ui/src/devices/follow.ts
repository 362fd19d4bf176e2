// Keeps a page up to date with what no event reports.

import { createSignal, onCleanup } from "solid-js";

/** The shortest time between an answer and the next request. */
const period = 1500;
/** A slow answer is followed by a pause this many times as long, up to as many periods. */
const pauseShare = 5;

/** Loads a value again and again while its page is visible. Returns the last one. */
export function follow<Value>(load: () => Promise<Value>): () => Value | undefined {
  const [value, setValue] = createSignal<Value>();
  let isOver = false;
  async function look() {
    if (isOver) return;
    const began = performance.now();
    try {
      const loaded = document.hidden ? value() : await load();
      setValue(() => loaded);
    } catch {
      // The next request may succeed.
    }
    setTimeout(look, Math.max(period, Math.min(performance.now() - began, period) * pauseShare));
  }
  void look();
  onCleanup(() => (isOver = true));
  return value;
}
