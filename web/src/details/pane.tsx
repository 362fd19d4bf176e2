// The details beside a list: those of the file that was selected last.

import { Show } from "solid-js";
import { Portal } from "solid-js/web";
import type { Folder } from "../files/folder";
import type { Selection } from "../files/selection";
import { Details } from "./details";

export function DetailsPane(props: { folder: Folder; selection: Selection; canWrite: boolean }) {
  const entry = () => props.selection.entries().at(-1) ?? props.folder.row(props.selection.active());
  return (
    <Portal mount={document.querySelector(".sheetbox")!}>
      <Show when={entry()}>
        {(entry) => <Details folder={props.folder.address()} entry={entry()} canWrite={props.canWrite} />}
      </Show>
    </Portal>
  );
}
