import { createSignal } from "solid-js";
import { words } from "../words";
import { copy } from "./copy";
import { Icon } from "./icon";

const texts = words({
  en: { copy: (what: string) => `Copy ${what}`, copied: "Copied" },
  de: { copy: (what) => `${what} kopieren`, copied: "Kopiert" },
});

/** A text to take elsewhere, such as a command, with a button that copies it. */
export function Copied(props: { label: string; text: string }) {
  const [isCopied, setCopied] = createSignal(false);
  return (
    <div class="row">
      <code class="code">{props.text}</code>
      <button
        class="btn icon"
        type="button"
        aria-label={texts().copy(props.label)}
        onClick={async () => setCopied(await copy(props.text))}
      >
        <Icon name={isCopied() ? "check" : "copy"} class={isCopied() ? "ok" : ""} />
      </button>
      <span class="hide" role="status">
        {isCopied() ? texts().copied : ""}
      </span>
    </div>
  );
}
