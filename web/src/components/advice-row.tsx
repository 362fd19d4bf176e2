// A row in a list of problems.

import { For, type JSX, Show } from "solid-js";
import "./card.css";

interface AdviceRowProps {
  text: readonly string[];
  /** Shown between the title and the advice. */
  detail?: string;
  /** The language of the detail and the advice, if they are not translated. */
  lang?: string;
  children?: JSX.Element;
}

/** Shows a title and some advice. Commands in the advice are wrapped in backticks. */
export function AdviceRow(props: AdviceRowProps) {
  return (
    <li class="advice">
      <div class="grow">
        <p class="strong">{props.text[0]}</p>
        <Show when={props.detail}>
          <p class="muted" lang={props.lang}>
            {props.detail}
          </p>
        </Show>
        <p lang={props.lang}>
          <For each={props.text[1]?.split("`")}>
            {(part, index) => <>{index() % 2 ? <code>{part}</code> : part}</>}
          </For>
        </p>
        {props.children}
      </div>
    </li>
  );
}
