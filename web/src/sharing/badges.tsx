// Shows in lists what the user has shared by a link, or marked with a star.

import { Show } from "solid-js";
import type { Entry } from "../api/types";
import { Icon } from "../parts/icon";
import { isStarred } from "../starred/stars";
import { words } from "../words";
import { linksTo } from "./links";

const texts = words({ en: { link: "Link", star: "Starred" }, de: { link: "Link", star: "Markiert" } });

export function Marks(props: { project: string; entry: Entry }) {
  return (
    <>
      <Show when={isStarred(props.project, props.entry)}>
        <Icon name="star" small class="dim" label={texts().star} />
      </Show>
      <Show when={linksTo(props.project, props.entry.path).length > 0}>
        <span class="tag desk">
          <Icon name="link" small />
          {texts().link}
        </span>
      </Show>
    </>
  );
}
