// Fields of forms, with their labels.

import { createSignal, onMount, splitProps, type JSX } from "solid-js";
import { words } from "../words";
import { Icon } from "./icon";

const texts = words({
  en: { show: "Show", hide: "Hide" },
  de: { show: "Anzeigen", hide: "Verbergen" },
});

interface FieldProps extends JSX.InputHTMLAttributes<HTMLInputElement> {
  label: string;
}

export function Field(props: FieldProps) {
  const [own, rest] = splitProps(props, ["label", "autofocus"]);
  let input!: HTMLInputElement;
  // The attribute counts for the first page only.
  onMount(() => own.autofocus && input.focus());
  return (
    <label class="field">
      <span>{own.label}</span>
      <input ref={input} class="input" {...rest} />
    </label>
  );
}

interface PasswordProps {
  label: string;
  name: string;
  autocomplete: "current-password" | "new-password" | "off";
  onInput?: (text: string) => void;
}

export function PasswordField(props: PasswordProps) {
  const [isShown, setShown] = createSignal(false);
  return (
    <label class="field">
      <span>{props.label}</span>
      <span class="input">
        <input
          class="grow bare"
          type={isShown() ? "text" : "password"}
          name={props.name}
          autocomplete={props.autocomplete}
          onInput={(event) => props.onInput?.(event.currentTarget.value)}
          required
        />
        <button
          class="btn icon"
          type="button"
          aria-label={isShown() ? texts().hide : texts().show}
          onClick={() => setShown(!isShown())}
        >
          <Icon name="eye" />
        </button>
      </span>
    </label>
  );
}
