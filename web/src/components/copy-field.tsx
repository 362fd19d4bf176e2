import { createSignal } from "solid-js";
import { featureTexts } from "../i18n/features";
import { copyToClipboard } from "./clipboard";
import { Icon } from "./icon";

const texts = () => featureTexts().components.copyField;

/** Shows text such as a command, with a button that copies it. */
export function CopyField(props: { label: string; text: string }) {
  const [isCopied, setCopied] = createSignal(false);
  return (
    <div class="row">
      <code class="code">{props.text}</code>
      <button
        class="btn icon"
        type="button"
        aria-label={texts().copy(props.label)}
        onClick={async () => setCopied(await copyToClipboard(props.text))}
      >
        <Icon name={isCopied() ? "check" : "copy"} class={isCopied() ? "ok" : ""} />
      </button>
      <span class="invisible" role="status">
        {isCopied() ? texts().copied : ""}
      </span>
    </div>
  );
}
