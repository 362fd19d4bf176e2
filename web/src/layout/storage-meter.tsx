// Shows how much of their storage the user has used.

import { Show, createEffect, on, onCleanup } from "solid-js";
import { route } from "../router";
import { onEvents } from "../api/events";
import { formatSize } from "../format";
import { loadMe, me } from "../session/session";
import { coreTexts } from "../i18n";

const texts = () => coreTexts().layout.storage;

export function StorageMeter() {
  // After an event, wait for the next navigation to refresh, because a large upload would otherwise cause a
  // request per file.
  let isOutdated = false;
  onCleanup(onEvents(() => (isOutdated = true)));
  createEffect(
    on(route, () => {
      if (isOutdated) loadMe().catch(() => {});
      isOutdated = false;
    }),
  );
  return (
    <Show when={me()?.storage}>
      {(storage) => (
        <div class="sidebar-footer">
          <progress aria-hidden="true" value={storage().used} max={storage().total} />
          <span class="small muted">
            {texts().used(formatSize(storage().used), formatSize(storage().total))}
          </span>
        </div>
      )}
    </Show>
  );
}
