// The choice whether the links that were made with a browser, device or app password end along with it.

import { Show } from "solid-js";
import { featureTexts } from "../i18n/features";

/** Read the choice with `keepsLinks`. */
export function EndLinksField(props: { count: number }) {
  return (
    <Show when={props.count > 0}>
      <label class="row">
        <input type="checkbox" name="end-links" checked />
        {featureTexts().sharing.linkState.endLinks(props.count)}
      </label>
    </Show>
  );
}

/** Returns true only if the user has cleared the checkbox. */
export function keepsLinks(field: (name: string) => string, count: number): boolean {
  return count > 0 && !field("end-links");
}
