// Badges in a file list for entries that the user has starred or shared with a link.

import { Show } from "solid-js";
import type { Entry } from "../api/types";
import { Icon } from "../components/icon";
import { isStarred } from "../starred/stars";
import { coreTexts } from "../i18n";
import { linksTo } from "./links";

const texts = () => coreTexts().files.badges;

export function Badges(props: { project: string; entry: Entry }) {
  return (
    <>
      <Show when={isStarred(props.project, props.entry)}>
        <Icon name="star" small class="muted" label={texts().star} />
      </Show>
      <Show when={linksTo(props.project, props.entry.path).length > 0}>
        <span class="tag desktop-only">
          <Icon name="link" small />
          {texts().link}
        </span>
      </Show>
    </>
  );
}
