// The toolbar for the selected files, above the list.

import { Show } from "solid-js";
import { Icon } from "../components/icon";
import { openMenu } from "../components/menu";
import { coreTexts } from "../i18n";
import type { Commands } from "./commands";
import type { Selection } from "./selection";

const texts = () => coreTexts().files.selectionBar;

export function SelectionBar(props: { selection: Selection; commands: Commands }) {
  const count = () => props.selection.selected().size;
  return (
    <Show when={count() > 0}>
      <div
        class="selection-bar"
        classList={{ "phone-only": count() === 1 }}
        role="toolbar"
        aria-label={texts().selected(count())}
      >
        <span class="strong grow truncate">{texts().selected(count())}</span>
        <Show when={props.commands.canSharePhotos()}>
          <button
            class="btn icon"
            aria-label={coreTexts().files.commands.share}
            onClick={() => props.commands.shareSelection()}
          >
            <Icon name="link" />
          </button>
        </Show>
        <button class="btn icon" aria-label={texts().download} onClick={() => props.commands.download()}>
          <Icon name="download" />
        </button>
        <Show when={props.commands.canWrite()}>
          <button
            class="btn icon"
            aria-label={texts().move}
            onClick={() => props.commands.moveOrCopy("rename")}
          >
            <Icon name="move" />
          </button>
          <button class="btn icon" aria-label={texts().remove} onClick={() => props.commands.remove()}>
            <Icon name="trash" />
          </button>
        </Show>
        <button
          class="btn icon"
          aria-label={texts().more}
          onClick={(event) =>
            openMenu(event, texts().more, props.commands.forEntry(props.selection.entries()[0]!))
          }
        >
          <Icon name="more" />
        </button>
        <button class="btn icon" aria-label={texts().none} onClick={() => props.selection.clear()}>
          <Icon name="close" />
        </button>
      </div>
    </Show>
  );
}
