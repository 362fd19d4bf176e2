// The commands for the selected files, above the list.

import { Show } from "solid-js";
import { number } from "../format";
import { Icon } from "../parts/icon";
import { openMenu } from "../parts/menu";
import { words } from "../words";
import type { Commands } from "./commands";
import type { Selection } from "./selection";

const texts = words({
  en: {
    selected: (n: number) => `${number(n)} selected`,
    download: "Download",
    move: "Move",
    remove: "Delete",
    more: "More",
    none: "Select none",
  },
  de: {
    selected: (n) => `${number(n)} ausgewählt`,
    download: "Herunterladen",
    move: "Verschieben",
    remove: "Löschen",
    more: "Mehr",
    none: "Auswahl aufheben",
  },
});

export function PickedBar(props: { selection: Selection; commands: Commands }) {
  const count = () => props.selection.picked().size;
  return (
    <Show when={count() > 0}>
      <div
        class="picked-bar"
        classList={{ phone: count() === 1 }}
        role="toolbar"
        aria-label={texts().selected(count())}
      >
        <span class="strong grow">{texts().selected(count())}</span>
        <button class="btn icon" aria-label={texts().download} onClick={() => props.commands.download()}>
          <Icon name="download" />
        </button>
        <Show when={props.commands.canWrite()}>
          <button class="btn icon" aria-label={texts().move} onClick={() => props.commands.place("rename")}>
            <Icon name="move" />
          </button>
          <button class="btn icon" aria-label={texts().remove} onClick={() => props.commands.remove()}>
            <Icon name="trash" />
          </button>
        </Show>
        <button
          class="btn icon"
          aria-label={texts().more}
          onClick={(event) => openMenu(event, texts().more, props.commands.of(props.selection.entries()[0]!))}
        >
          <Icon name="more" />
        </button>
        <button class="btn icon" aria-label={texts().none} onClick={props.selection.none}>
          <Icon name="close" />
        </button>
      </div>
    </Show>
  );
}
