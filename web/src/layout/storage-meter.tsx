// How much of their space the user has filled.

import { Show, createEffect, on, onCleanup } from "solid-js";
import { address } from "../address";
import { onEvents } from "../api/events";
import { size } from "../format";
import { loadMe, me } from "../session/session";
import { words } from "../words";

const texts = words({
  en: { used: (used: string, total: string) => `${used} of ${total} used` },
  de: { used: (used, total) => `${used} von ${total} belegt` },
});

export function Storage() {
  // With the next page, because an upload of many files would ask after each of them.
  let isOutdated = false;
  onCleanup(onEvents(() => (isOutdated = true)));
  createEffect(
    on(address, () => {
      if (isOutdated) loadMe().catch(() => {});
      isOutdated = false;
    }),
  );
  return (
    <Show when={me()?.storage}>
      {(storage) => (
        <div class="foot">
          <progress aria-hidden="true" value={storage().used} max={storage().total} />
          <span class="small dim">{texts().used(size(storage().used), size(storage().total))}</span>
        </div>
      )}
    </Show>
  );
}
