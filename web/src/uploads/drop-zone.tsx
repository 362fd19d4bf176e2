// Takes files that are dropped anywhere on the page, or pasted: into the folder below the pointer, or the one
// that the page shows.

import { Show, createSignal, onCleanup, onMount } from "solid-js";
import { setTarget, target } from "../files/drag";
import { Icon } from "../parts/icon";
import { words } from "../words";
import { addFrom, hasFiles, shownFolder } from "./add";

const texts = words({
  en: { drop: (folder: string) => `Drop to add to “${folder}”` },
  de: { drop: (folder) => `Loslassen, um sie in „${folder}“ abzulegen` },
});

export function DropZone() {
  const [isOver, setOver] = createSignal(false);
  const folder = () => target() ?? shownFolder();

  function onDragOver(event: DragEvent) {
    if (!hasFiles(event)) return;
    // Otherwise, the browser would leave the page and open the file.
    event.preventDefault();
    event.dataTransfer!.dropEffect = folder() ? "copy" : "none";
    setOver(true);
  }

  function onDragLeave(event: DragEvent) {
    if (!event.relatedTarget) setOver(false);
  }

  function onDrop(event: DragEvent) {
    if (!hasFiles(event)) return;
    event.preventDefault();
    const to = folder();
    setOver(false);
    setTarget(undefined);
    if (to) addFrom(event.dataTransfer!, to);
  }

  function onPaste(event: ClipboardEvent) {
    const to = shownFolder();
    if (to && event.clipboardData?.types.includes("Files")) addFrom(event.clipboardData, to);
  }

  onMount(() => {
    const stop = new AbortController();
    const options = { signal: stop.signal };
    addEventListener("dragover", onDragOver, options);
    addEventListener("dragleave", onDragLeave, options);
    addEventListener("drop", onDrop, options);
    addEventListener("paste", onPaste, options);
    onCleanup(() => stop.abort());
  });

  return (
    <Show when={isOver() && folder()}>
      {(to) => (
        <div class="drop-zone">
          <span class="tag">
            <Icon name="upload" small />
            {texts().drop(to().name)}
          </span>
        </div>
      )}
    </Show>
  );
}
