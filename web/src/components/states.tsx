// What stands in place of content: nothing there, not there yet, or a reason why not.

import { Show, createSignal, onCleanup, type JSX } from "solid-js";
import type { Problem } from "../api/call";
import { words } from "../words";

/** Faster answers show no grey rows, which would only flicker. */
const patience = 150;

const texts = words({
  en: {
    again: "Try again",
    details: "Details",
    request: "Request",
    offline: "The server cannot be reached.",
  },
  de: {
    again: "Noch einmal versuchen",
    details: "Einzelheiten",
    request: "Anfrage",
    offline: "Der Server ist nicht erreichbar.",
  },
});

export function Empty(props: { title: string; text?: string; children?: JSX.Element }) {
  return (
    <div class="mid">
      <h2>{props.title}</h2>
      <Show when={props.text}>
        <p class="dim">{props.text}</p>
      </Show>
      {props.children}
    </div>
  );
}

export function Failed(props: { problem: Problem; onRetry: () => void }) {
  return (
    <div class="mid" role="alert">
      <h2>{props.problem.status === 0 ? texts().offline : props.problem.message}</h2>
      <p class="dim">{props.problem.hint}</p>
      <button class="btn" onClick={() => props.onRetry()}>
        {texts().again}
      </button>
      <Show when={props.problem.requestId}>
        <details class="small dim">
          <summary>{texts().details}</summary>
          {texts().request} {props.problem.requestId}
        </details>
      </Show>
    </div>
  );
}

export function Bones() {
  const [isShown, setShown] = createSignal(false);
  const timer = setTimeout(() => setShown(true), patience);
  onCleanup(() => clearTimeout(timer));
  return (
    <Show when={isShown()}>
      <div class="bones" aria-busy="true">
        <i />
        <i />
        <i />
        <i />
        <i />
        <i />
      </div>
    </Show>
  );
}
