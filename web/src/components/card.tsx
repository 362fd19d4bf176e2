import { Show, Suspense, type JSX } from "solid-js";
import "./card.css";

interface CardProps {
  title: string;
  note?: string;
  /** Shown next to the title, usually a button. */
  action?: JSX.Element;
  children?: JSX.Element;
}

/** A group of settings: a title followed by `li` rows, which appear once they have loaded. */
export function Card(props: CardProps) {
  return (
    <section class="card" aria-label={props.title}>
      <header class="wrap">
        <span class="grow">
          <h2 class="card-title">{props.title}</h2>
          <Show when={props.note}>
            <small class="muted">{props.note}</small>
          </Show>
        </span>
        {props.action}
      </header>
      <ul>
        <Suspense>{props.children}</Suspense>
      </ul>
    </section>
  );
}
