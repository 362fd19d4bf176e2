// A modal dialog, or a bottom sheet on phones. The browser traps focus in it and restores focus on close.

import { Show, createSignal, onMount, type JSX } from "solid-js";
import { displayName } from "../files/paths";
import { coreTexts } from "../i18n";
import { Icon } from "./icon";

const texts = () => coreTexts().components.dialog;

type DialogContent = (close: () => void) => JSX.Element;

const [current, setCurrent] = createSignal<DialogContent>();

/** Opens a dialog. `content` renders it, and receives a function that closes it. */
export function openDialog(content: DialogContent) {
  setCurrent(() => content);
}

/** Renders the dialog opened by `openDialog`. The app has exactly one host. */
export function DialogHost() {
  return (
    <Show when={current()} keyed>
      {/* The close event fires asynchronously, so the next dialog may already be open. */}
      {(content) => content(() => setCurrent((open) => (open === content ? undefined : open)))}
    </Show>
  );
}

interface DialogProps {
  title: string;
  children: JSX.Element;
  onClose?: () => void;
  isWide?: boolean;
  /** Shows the title only to screen readers, for content that starts with an input. */
  hideTitle?: boolean;
}

export function Dialog(props: DialogProps) {
  let dialog!: HTMLDialogElement;
  onMount(() => dialog.showModal());

  function onClick(event: MouseEvent) {
    if (event.target === dialog) dialog.close();
  }

  return (
    <dialog
      ref={dialog}
      class="dialog"
      classList={{ big: props.isWide, bare: props.hideTitle }}
      aria-label={props.title}
      onMouseDown={onClick}
      onClose={() => props.onClose?.()}
      onKeyDown={(event) => event.stopPropagation()}
    >
      <div class="stack">
        <Show when={!props.hideTitle}>
          <div class="row">
            <h2 class="grow truncate">{displayName(props.title)}</h2>
            <button class="btn icon" aria-label={texts().close} onClick={() => dialog.close()}>
              <Icon name="close" />
            </button>
          </div>
        </Show>
        {props.children}
      </div>
    </dialog>
  );
}
