// Takes what a participant wants to send: chosen, dropped anywhere on the page, or pasted.

import { For, Show, createSignal } from "solid-js";
import { Icon } from "../parts/icon";
import type { Command } from "../parts/menu";
import { chooseSource, hasFiles, sourceOf } from "../uploads/add";
import { words } from "../words";
import { offerFiles } from "./sending";

const texts = words({
  en: {
    title: "Send",
    drop: "Drop files or a folder here. You get a code and a link to pass on.",
    pick: "Choose files or a folder. You get a code and a link to pass on.",
    more: "Drop files here to offer them",
    files: "Send files",
    folder: "Send a folder",
  },
  de: {
    title: "Senden",
    drop: "Ziehe Dateien oder einen Ordner hierher. Du bekommst einen Code und einen Link zum Weitergeben.",
    pick: "Wähle Dateien oder einen Ordner. Du bekommst einen Code und einen Link zum Weitergeben.",
    more: "Ziehe Dateien hierher, um sie anzubieten",
    files: "Dateien senden",
    folder: "Ordner senden",
  },
});

/** The participant above whom files are dragged; empty for all. */
const [dropTarget, setDropTarget] = createSignal<string>();
export { dropTarget };

/** Returns the commands that offer something to one participant, or to all. */
export function chooseCommands(receiver?: string): Command[] {
  return (["files", "folder"] as const).map((kind) => ({
    name: texts()[kind],
    icon: kind === "files" ? "file" : "folder",
    run: () => chooseSource(kind, (source) => offerFiles(source, receiver)),
  }));
}

/** Offers what is dropped or pasted, until the returned function is called. */
export function takeDrops(canSend: () => boolean): () => void {
  const stop = new AbortController();
  // Before the drop zone of the frame, which adds files to a project.
  const options = { signal: stop.signal, capture: true };
  const take = (event: DragEvent) => {
    if (!hasFiles(event)) return;
    event.preventDefault();
    event.stopPropagation();
    if (!canSend()) return;
    const receiver = (event.target as Element).closest?.("[data-receiver]")?.getAttribute("data-receiver");
    setDropTarget(event.type === "drop" ? undefined : (receiver ?? ""));
    if (event.type === "drop") offerFiles(sourceOf(event.dataTransfer!), receiver ?? undefined);
  };
  addEventListener("dragover", take, options);
  addEventListener("drop", take, options);
  addEventListener("dragleave", (event) => event.relatedTarget || setDropTarget(undefined), options);
  addEventListener(
    "paste",
    ({ clipboardData: pasted }) =>
      canSend() && pasted?.types.includes("Files") && offerFiles(sourceOf(pasted)),
    options,
  );
  return () => stop.abort();
}

export function Chooser(props: { isLarge?: boolean }) {
  return (
    <div class="chooser" classList={{ large: props.isLarge, target: dropTarget() === "" }}>
      <Show when={props.isLarge} fallback={<span class="dim desk grow">{texts().more}</span>}>
        <span class="badge">
          <Icon name="send" />
        </span>
        <h2>{texts().title}</h2>
        <p class="dim desk">{texts().drop}</p>
        <p class="dim phone">{texts().pick}</p>
      </Show>
      <div class="row wrap">
        <For each={chooseCommands()}>
          {(command, at) => (
            <button class="btn" classList={{ cta: props.isLarge && at() === 0 }} onClick={command.run}>
              {command.name}
            </button>
          )}
        </For>
      </div>
    </div>
  );
}
