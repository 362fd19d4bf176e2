// Says what happened, with a way back. `Ctrl Z` does the same as the button.

import { Show, createSignal } from "solid-js";
import { Problem } from "../api/call";
import { visible } from "../files/paths";
import { words } from "../words";
import { Icon } from "./icon";

const shownFor = 10_000;

const texts = words({
  en: {
    undo: "Undo",
    undone: "Undone",
    cancel: "Cancel",
    close: "Close",
    offline: "The server cannot be reached.",
    later: "Try it again when the connection is back.",
  },
  de: {
    undo: "Rückgängig",
    undone: "Rückgängig gemacht",
    cancel: "Abbrechen",
    close: "Schließen",
    offline: "Der Server ist nicht erreichbar.",
    later: "Versuche es noch einmal, wenn die Verbindung zurück ist.",
  },
});

interface Message {
  text: string;
  hint?: string;
  undo?: () => Promise<void>;
  /** Ends the work that the message is about. */
  cancel?: () => void;
  isProblem?: boolean;
}

const [message, setMessage] = createSignal<Message>();
let timer: number | undefined;
let lastUndo: Message["undo"];

/** Shows a message for 10 seconds. `undo` takes back what it reports. */
export function report(text: string, undo?: () => Promise<void>) {
  lastUndo = undo;
  show({ text, undo });
}

/** Shows how far long work is, until `endProgress` or another message. */
export function reportProgress(text: string, cancel: () => void) {
  show({ text, cancel });
}

export function endProgress() {
  if (message()?.cancel) setMessage(undefined);
}

/** Shows a hint, or takes it away. The last change can still be undone. */
export function say(text: string | undefined) {
  if (text) show({ text });
  else setMessage(undefined);
}

/** Shows why something failed. */
export function reportProblem(error: unknown) {
  const isLost = error instanceof Problem && error.status === 0;
  const text = isLost ? texts().offline : (error as Error).message;
  const hint = isLost ? texts().later : (error as Partial<Problem>).hint;
  show({ text, hint, isProblem: true });
}

/** Runs a command, and shows why it failed. */
export function attempt(command: () => Promise<void>) {
  command().catch(reportProblem);
}

/** Takes back the last change, if it can be. */
export function undoLast() {
  const undo = lastUndo;
  lastUndo = undefined;
  if (!undo) return;
  attempt(async () => {
    await undo();
    show({ text: texts().undone });
  });
}

export function MessageHost() {
  return (
    <div class="toasts" role="status" aria-live="polite" aria-busy={Boolean(message()?.cancel)}>
      <Show when={message()}>
        {(shown) => (
          <div class="toast" classList={{ problem: shown().isProblem }}>
            <span>
              {visible(shown().text)}
              <Show when={shown().hint}>
                <small>{shown().hint}</small>
              </Show>
            </span>
            <Show when={shown().undo}>
              <button class="btn" onClick={undoLast}>
                {texts().undo}
              </button>
            </Show>
            <Show when={shown().cancel}>
              <button class="btn" onClick={() => shown().cancel?.()}>
                {texts().cancel}
              </button>
            </Show>
            <button class="btn icon" aria-label={texts().close} onClick={() => setMessage(undefined)}>
              <Icon name="close" small />
            </button>
          </div>
        )}
      </Show>
    </div>
  );
}

function show(next: Message) {
  clearTimeout(timer);
  setMessage(next);
  timer = window.setTimeout(() => setMessage(undefined), shownFor);
}
