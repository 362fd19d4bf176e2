// Placeholders for content: empty, loading and error states.

import { Show, createEffect, createSignal, onCleanup, type JSX } from "solid-js";
import type { Problem } from "../api/client";
import { coreTexts } from "../i18n";

/** Faster responses show no skeleton, because it would only flicker. */
const SKELETON_DELAY_MS = 150;

const texts = () => coreTexts().components.states;

export function EmptyState(props: { title: string; text?: string; children?: JSX.Element }) {
  return (
    <div class="empty-state">
      <h2>{props.title}</h2>
      <Show when={props.text}>
        <p class="muted">{props.text}</p>
      </Show>
      {props.children}
    </div>
  );
}

/** Explains a failed load. Also calls `onRetry` by itself, if the server has said when to ask again. */
export function ErrorState(props: { problem: Problem; onRetry: () => void }) {
  createEffect(() => {
    if (!props.problem.retryAfterMs) return;
    const timer = setTimeout(() => props.onRetry(), props.problem.retryAfterMs);
    onCleanup(() => clearTimeout(timer));
  });

  // The first sentence says what happened, and the rest what to do.
  const sentences = () => props.problem.message.split(/\. (.*)/s);
  return (
    <div class="empty-state" role="alert">
      <h2>{sentences()[0]}</h2>
      <p class="muted">{props.problem.retryAfterMs ? texts().retrying : sentences()[1]}</p>
      <button class="btn" onClick={() => props.onRetry()}>
        {texts().retry}
      </button>
      <Show when={props.problem.requestId}>
        <details class="small muted">
          <summary>{texts().details}</summary>
          <p>{props.problem.detail}</p>
          {texts().request} {props.problem.requestId}
        </details>
      </Show>
    </div>
  );
}

export function Skeleton() {
  const [isVisible, setVisible] = createSignal(false);
  const timer = setTimeout(() => setVisible(true), SKELETON_DELAY_MS);
  onCleanup(() => clearTimeout(timer));
  return (
    <Show when={isVisible()}>
      <div class="skeleton" aria-busy="true">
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
