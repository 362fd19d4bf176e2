// The details pane next to a list. It shows the most recently selected entry.

import { Show } from "solid-js";
import { Portal } from "solid-js/web";
import type { Folder } from "../files/folder";
import type { Selection } from "../files/selection";
import { Details } from "./details";

export function DetailsPane(props: { folder: Folder; selection: Selection; canWrite: boolean }) {
  const entry = () => props.selection.entries().at(-1) ?? props.folder.row(props.selection.active());
  return (
    <Portal mount={document.querySelector(".workspace")!}>
      <Show when={entry()}>
        {(entry) => <Details folder={props.folder.params()} entry={entry()} canWrite={props.canWrite} />}
      </Show>
    </Portal>
  );
}
