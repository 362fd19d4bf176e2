// Labeled form fields.

import { createSignal, onMount, splitProps, type JSX } from "solid-js";
import { coreTexts } from "../i18n";
import { Icon } from "./icon";

const texts = () => coreTexts().components.field;

interface FieldProps extends JSX.InputHTMLAttributes<HTMLInputElement> {
  label: string;
}

export function Field(props: FieldProps) {
  const [local, rest] = splitProps(props, ["label", "autofocus"]);
  let input!: HTMLInputElement;
  // The `autofocus` attribute works only on the initial page load.
  onMount(() => local.autofocus && input.focus());
  return (
    <label class="field">
      <span>{local.label}</span>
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
  const [isRevealed, setRevealed] = createSignal(false);
  return (
    <label class="field">
      <span>{props.label}</span>
      <span class="input">
        <input
          class="grow bare"
          type={isRevealed() ? "text" : "password"}
          name={props.name}
          autocomplete={props.autocomplete}
          onInput={(event) => props.onInput?.(event.currentTarget.value)}
          required
        />
        <button
          class="btn icon"
          type="button"
          aria-label={isRevealed() ? texts().hide : texts().show}
          onClick={() => setRevealed(!isRevealed())}
        >
          <Icon name="eye" />
        </button>
      </span>
    </label>
  );
}
