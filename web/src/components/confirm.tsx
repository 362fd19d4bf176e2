// Asks for confirmation before an irreversible or far-reaching action.

import type { JSX } from "solid-js";
import { Dialog, openDialog } from "./dialog";
import { attempt } from "./toasts";

interface ConfirmOptions {
  title: string;
  text: string;
  /** Renders more content below the text. */
  details?: () => JSX.Element;
  /** The label of the confirm button, which should name the action. */
  confirmLabel: string;
  isDangerous?: boolean;
  run: () => Promise<void>;
  onCancel?: () => void;
}

export function confirm(options: ConfirmOptions) {
  openDialog((close) => (
    <Dialog
      title={options.title}
      onClose={() => {
        close();
        options.onCancel?.();
      }}
    >
      <p>{options.text}</p>
      {options.details?.()}
      <div class="row end">
        <button
          class="btn"
          classList={{ cta: !options.isDangerous, danger: options.isDangerous }}
          autofocus
          onClick={() => {
            close();
            attempt(options.run);
          }}
        >
          {options.confirmLabel}
        </button>
      </div>
    </Dialog>
  ));
}
