import { Show, Suspense, type JSX } from "solid-js";
import "./card.css";

interface CardProps {
  title: string;
  note?: string;
  /** Beside the title, such as a button. */
  side?: JSX.Element;
  children?: JSX.Element;
}

/** A group of settings: a title, and rows (`li`) below it, which appear once they are loaded. */
export function Card(props: CardProps) {
  return (
    <section class="card" aria-label={props.title}>
      <header class="wrap">
        <span class="grow">
          <h2 class="card-title">{props.title}</h2>
          <Show when={props.note}>
            <small class="dim">{props.note}</small>
          </Show>
        </span>
        {props.side}
      </header>
      <ul>
        <Suspense>{props.children}</Suspense>
      </ul>
    </section>
  );
}
