// A dialog over the page; on a phone, a sheet from below. The browser keeps the focus in it, and gives it
// back to where it was.

import { Show, createSignal, onMount, type JSX } from "solid-js";
import { visible } from "../files/paths";
import { words } from "../words";
import { Icon } from "./icon";

const texts = words({ en: { close: "Close" }, de: { close: "Schließen" } });

type DialogContent = (close: () => void) => JSX.Element;

const [opened, setOpened] = createSignal<DialogContent>();

/** Opens a dialog. `content` returns it, and gets a function that closes it. */
export function openDialog(content: DialogContent) {
  setOpened(() => content);
}

/** The place of the dialog that a command has opened. The app has one. */
export function DialogHost() {
  return (
    <Show when={opened()} keyed>
      {/* A browser reports the end of a dialog late. The next one may be open by then. */}
      {(content) => content(() => setOpened((now) => (now === content ? undefined : now)))}
    </Show>
  );
}

interface DialogProps {
  title: string;
  children: JSX.Element;
  onClose?: () => void;
  /** True if only an answer ends it. */
  isNeeded?: boolean;
  isBig?: boolean;
  /** True if the content begins with a field, so that the title is only for screen readers. */
  isBare?: boolean;
}

export function Dialog(props: DialogProps) {
  let dialog!: HTMLDialogElement;
  onMount(() => dialog.showModal());

  function onClick(event: MouseEvent) {
    if (event.target === dialog && !props.isNeeded) dialog.close();
  }

  return (
    <dialog
      ref={dialog}
      class="dialog"
      classList={{ big: props.isBig, bare: props.isBare }}
      aria-label={props.title}
      onMouseDown={onClick}
      onCancel={(event) => props.isNeeded && event.preventDefault()}
      onClose={() => props.onClose?.()}
      onKeyDown={(event) => event.stopPropagation()}
    >
      <div class="stack">
        <Show when={!props.isBare}>
          <div class="row">
            <h2 class="grow clip">{visible(props.title)}</h2>
            {!props.isNeeded && (
              <button class="btn icon" aria-label={texts().close} onClick={() => dialog.close()}>
                <Icon name="close" />
              </button>
            )}
          </div>
        </Show>
        {props.children}
      </div>
    </dialog>
  );
}
