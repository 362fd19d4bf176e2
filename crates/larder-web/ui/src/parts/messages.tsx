// Says what happened, with a way back. `Ctrl Z` does the same as the button.

import { Show, createSignal } from "solid-js";
import { Problem } from "../api/call";
import { words } from "../words";
import { Icon } from "./icon";

const shownFor = 10_000;

const texts = words({
  en: { undo: "Undo", undone: "Undone", close: "Close", offline: "The server cannot be reached." },
  de: {
    undo: "Rückgängig",
    undone: "Rückgängig gemacht",
    close: "Schließen",
    offline: "Der Server ist nicht erreichbar.",
  },
});

interface Message {
  text: string;
  hint?: string;
  undo?: () => Promise<void>;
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

/** Shows a hint, or takes it away. The last change can still be undone. */
export function say(text: string | undefined) {
  if (text) show({ text });
  else setMessage(undefined);
}

/** Shows why something failed. */
export function reportProblem(error: unknown) {
  const isLost = error instanceof Problem && error.status === 0;
  const text = isLost ? texts().offline : (error as Error).message;
  const hint = error instanceof Problem ? error.hint : undefined;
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
    <div class="toasts" role="status" aria-live="polite">
      <Show when={message()}>
        {(shown) => (
          <div class="toast" classList={{ problem: shown().isProblem }}>
            <span>
              {shown().text}
              <Show when={shown().hint}>
                <small>{shown().hint}</small>
              </Show>
            </span>
            <Show when={shown().undo}>
              <button class="btn" onClick={undoLast}>
                {texts().undo}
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
