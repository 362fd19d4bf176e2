// The readers of one file or folder, for a component that shows them.

import { createEffect, createMemo, createSignal, on, type Accessor } from "solid-js";
import type { Readers } from "../api/types";
import { fetchReaders, readersVersion } from "./readers";

/**
 * Follows the readers of a file or folder. `readers` is `undefined` while they load, and after a failed reload,
 * because an outdated answer could make the item look more private than it is.
 */
export function createReaders(target: Accessor<{ project: string; path: string } | undefined>) {
  const key = createMemo(() => target() && `${target()!.project}/${target()!.path}`);
  const version = createMemo(readersVersion);
  const [answer, setAnswer] = createSignal<{ key: string; readers?: Readers; error?: Error } | undefined>(
    undefined,
    // Equal answers keep their rows, and so the focus.
    { equals: (a, b) => JSON.stringify(a) === JSON.stringify(b) },
  );
  let requestCount = 0;
  let latestAnswered = 0;

  async function load([key]: readonly [string | undefined, string]) {
    if (!key) return;
    const request = ++requestCount;
    const result = await fetchReaders(target()!.project, target()!.path).then(
      (readers) => ({ readers }),
      (error: Error) => ({ error }),
    );
    if (request < latestAnswered) return;
    latestAnswered = request;
    setAnswer({ key, ...result });
  }
  createEffect(on([key, version], load));

  const current = () => (answer()?.key === key() ? answer() : undefined);
  return { readers: () => current()?.readers, error: () => current()?.error };
}
