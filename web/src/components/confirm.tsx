// Asks for confirmation before an irreversible or far-reaching action.

import { Dialog, openDialog } from "./dialog";
import { attempt } from "./toasts";

interface ConfirmOptions {
  title: string;
  text: string;
  /** The label of the confirm button, which should name the action. */
  confirmLabel: string;
  isDangerous?: boolean;
  run: () => Promise<void>;
}

export function confirm(options: ConfirmOptions) {
  openDialog((close) => (
    <Dialog title={options.title} onClose={close}>
      <p>{options.text}</p>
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
