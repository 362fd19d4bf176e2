// Lists what still gives access after a password change, because anyone who knew the old password could have
// added it.

import { For, Show } from "solid-js";
import type { Schemas } from "../api/types";
import { displayName } from "../files/paths";
import { formatDate } from "../format";
import { featureTexts } from "../i18n/features";

const texts = () => featureTexts().settings.password;

export type Changed = Schemas["ChangedPassword"];

export function hasRemainingAccess(changed: Changed): boolean {
  return Boolean(changed.credentials?.length || changed.share_links);
}

export function RemainingAccess(props: { changed: Changed }) {
  return (
    <div class="stack" role="status">
      <strong>{texts().remaining}</strong>
      <For each={props.changed.credentials}>
        {({ kind, name, created_at }) => (
          <span>{texts().credential(texts().kinds[kind], displayName(name), formatDate(created_at))}</span>
        )}
      </For>
      <Show when={props.changed.share_links}>{(count) => <span>{texts().links(count())}</span>}</Show>
    </div>
  );
}
