// Keeps the screen on during a transfer, because a phone suspends the page when its screen turns off.

import { createEffect, createMemo, onCleanup } from "solid-js";

/** Holds a wake lock while `condition` is true. Wake locks are only available over HTTPS. */
export function keepAwakeWhile(condition: () => boolean) {
  const isNeeded = createMemo(() => condition());
  createEffect(() => {
    if (!isNeeded()) return;
    let lock: Promise<WakeLockSentinel | void> | undefined;
    const request = () => {
      if (!document.hidden) lock = navigator.wakeLock?.request("screen").catch(() => {});
    };
    request();
    // The browser releases the lock when the page is hidden.
    document.addEventListener("visibilitychange", request);
    onCleanup(() => {
      document.removeEventListener("visibilitychange", request);
      void lock?.then((held) => held?.release());
    });
  });
}
