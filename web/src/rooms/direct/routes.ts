// Records which route the bytes of each transfer took, so that the page can say whether the server saw them.

import { createSignal } from "solid-js";
import type { KeyValueStore } from "../client";

export type Route = "channel" | "relay";

export type RouteLog = ReturnType<typeof createRouteLog>;

export function createRouteLog(storage: KeyValueStore) {
  const [track, notify] = createSignal(undefined, { equals: false });
  const keyOf = (transferId: string) => `way ${transferId}`;

  /** Returns true if a transfer used a data channel, and none of its bytes passed through the server. */
  function isDirect(transferId: string): boolean {
    track();
    return storage.getItem(keyOf(transferId)) === "channel";
  }

  /** Once a route is "relay", it never changes, because the server has already seen some of the bytes. */
  function record(transferId: string, route: Route) {
    const current = storage.getItem(keyOf(transferId));
    if (current === "relay" || current === route) return;
    storage.setItem(keyOf(transferId), route);
    notify();
  }

  return { isDirect, record };
}
