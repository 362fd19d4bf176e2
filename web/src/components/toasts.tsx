// Toasts report what happened and offer to undo it. `Ctrl Z` does the same as the Undo button.

import { Show, createSignal } from "solid-js";
import { displayName } from "../files/paths";
import { coreTexts } from "../i18n";
import { Icon } from "./icon";

const TOAST_MS = 10_000;

const texts = () => coreTexts().components.toasts;

/** Reverts a change. It can return a notice, which replaces the usual “Undone”. */
export type Undo = () => Promise<string | void>;

interface Toast {
  text: string;
  undo?: Undo;
  /** Cancels the operation that the toast describes. */
  cancel?: () => void;
  isError?: boolean;
}

const [toast, setToast] = createSignal<Toast>();
let timer: number | undefined;
let lastUndo: Toast["undo"];

/** Shows a toast for 10 seconds. `undo` reverts the reported change. */
export function showToast(text: string, undo?: Undo) {
  lastUndo = undo;
  show({ text, undo });
}

/** Shows the progress of a long operation, until `hideProgress` is called or another toast replaces it. */
export function showProgress(text: string, cancel: () => void) {
  show({ text, cancel });
}

/** Returns the progress that is being shown, for a dialog that covers the toast. */
export function currentProgress(): Toast | undefined {
  return toast()?.cancel && toast();
}

export function hideProgress() {
  if (currentProgress()) setToast(undefined);
}

/** Shows or clears a hint. The last change can still be undone. */
export function showHint(text: string | undefined) {
  if (text) show({ text });
  else setToast(undefined);
}

/** Shows an error as a toast. */
export function showError(error: unknown) {
  show({ text: (error as Error).message, isError: true });
}

/** Runs an async command, and shows a toast if it fails. */
export function attempt(command: () => Promise<unknown>) {
  command().catch(showError);
}

/** Undoes the last change, if possible. */
export function undoLast() {
  const undo = lastUndo;
  lastUndo = undefined;
  if (!undo) return;
  attempt(async () => {
    const notice = await undo();
    show({ text: notice ?? texts().undone });
  });
}

export function ToastHost() {
  return (
    <div class="toasts" role="status" aria-live="polite" aria-busy={Boolean(toast()?.cancel)}>
      <Show when={toast()}>
        {(current) => (
          <div class="toast" classList={{ problem: current().isError }}>
            <span>{displayName(current().text)}</span>
            <Show when={current().undo}>
              <button class="btn" onClick={undoLast}>
                {texts().undo}
              </button>
            </Show>
            <Show when={current().cancel}>
              <button class="btn" onClick={() => current().cancel?.()}>
                {texts().cancel}
              </button>
            </Show>
            <button class="btn icon" aria-label={texts().close} onClick={() => setToast(undefined)}>
              <Icon name="close" small />
            </button>
          </div>
        )}
      </Show>
    </div>
  );
}

function show(next: Toast) {
  clearTimeout(timer);
  setToast(next);
  timer = window.setTimeout(() => setToast(undefined), TOAST_MS);
}
