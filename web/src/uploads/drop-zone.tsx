// Uploads files that are pasted or dropped anywhere on the page. They go into the folder under the pointer, or
// else into the current folder.

import { Show, createSignal, onCleanup, onMount } from "solid-js";
import { setDropTarget, dropTarget } from "../files/drag";
import { Icon } from "../components/icon";
import { coreTexts } from "../i18n";
import { addFrom, hasFiles, shownFolder } from "./add";

const texts = () => coreTexts().files.dropZone;

export function DropZone() {
  const [isOver, setOver] = createSignal(false);
  const folder = () => dropTarget() ?? shownFolder();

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
    const destination = folder();
    setOver(false);
    setDropTarget(undefined);
    if (destination) addFrom(event.dataTransfer!, destination);
  }

  function onPaste(event: ClipboardEvent) {
    const destination = shownFolder();
    if (destination && event.clipboardData?.types.includes("Files"))
      addFrom(event.clipboardData, destination);
  }

  onMount(() => {
    const controller = new AbortController();
    const options = { signal: controller.signal };
    addEventListener("dragover", onDragOver, options);
    addEventListener("dragleave", onDragLeave, options);
    addEventListener("drop", onDrop, options);
    addEventListener("paste", onPaste, options);
    onCleanup(() => controller.abort());
  });

  return (
    <Show when={isOver() && folder()}>
      {(destination) => (
        <div class="drop-zone">
          <span class="tag">
            <Icon name="upload" small />
            {texts().drop(destination().name)}
          </span>
        </div>
      )}
    </Show>
  );
}
