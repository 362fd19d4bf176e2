// Lets a participant select files to send: with a picker, by dropping them anywhere on the page, or by pasting.

import { For, Show, createSignal } from "solid-js";
import { Icon } from "../components/icon";
import type { Command } from "../components/menu";
import { chooseSource, hasFiles, sourceOf } from "../uploads/add";
import { featureTexts } from "../i18n/features";
import { rooms } from "./instance";

const texts = () => featureTexts().rooms.chooser;

/** The participant that files are being dragged over, or `""` for everyone. */
const [dropTarget, setDropTarget] = createSignal<string>();
export { dropTarget };

/** Returns the commands that offer files to one participant, or to all. */
export function chooseCommands(receiver?: string): Command[] {
  return (["files", "folder"] as const).map((kind) => ({
    name: texts()[kind],
    icon: kind === "files" ? "file" : "folder",
    run: () => chooseSource(kind, (source) => rooms().sender.offerFiles(source, receiver)),
  }));
}

/** Offers dropped and pasted files until the returned function is called. */
export function acceptDrops(canSend: () => boolean): () => void {
  const controller = new AbortController();
  // Capture the events before they reach the app's drop zone, which would upload the files to a project.
  const options = { signal: controller.signal, capture: true };
  const onDrag = (event: DragEvent) => {
    if (!hasFiles(event)) return;
    event.preventDefault();
    event.stopPropagation();
    if (!canSend()) return;
    const receiver = (event.target as Element).closest?.("[data-receiver]")?.getAttribute("data-receiver");
    setDropTarget(event.type === "drop" ? undefined : (receiver ?? ""));
    if (event.type === "drop")
      rooms().sender.offerFiles(sourceOf(event.dataTransfer!), receiver ?? undefined);
  };
  addEventListener("dragover", onDrag, options);
  addEventListener("drop", onDrag, options);
  addEventListener("dragleave", (event) => event.relatedTarget || setDropTarget(undefined), options);
  addEventListener(
    "paste",
    ({ clipboardData: pasted }) =>
      canSend() && pasted?.types.includes("Files") && rooms().sender.offerFiles(sourceOf(pasted)),
    options,
  );
  return () => controller.abort();
}

export function Chooser(props: { isLarge?: boolean }) {
  return (
    <div class="chooser" classList={{ large: props.isLarge, target: dropTarget() === "" }}>
      <Show when={props.isLarge} fallback={<span class="muted desktop-only grow">{texts().more}</span>}>
        <span class="badge">
          <Icon name="send" />
        </span>
        <h2>{texts().title}</h2>
        <p class="muted desktop-only">{texts().drop}</p>
        <p class="muted phone-only">{texts().pick}</p>
      </Show>
      <div class="row wrap">
        <For each={chooseCommands()}>
          {(command, index) => (
            <button class="btn" classList={{ cta: props.isLarge && index() === 0 }} onClick={command.run}>
              {command.name}
            </button>
          )}
        </For>
      </div>
    </div>
  );
}
