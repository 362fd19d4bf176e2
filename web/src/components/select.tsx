import { For, createSignal } from "solid-js";
import "./card.css";
import { Icon } from "./icon";

interface SelectProps<Value extends string> {
  label: string;
  value: Value;
  /** Pairs of value and label. */
  options: readonly (readonly [Value, string])[];
  /** If the change is saved on the server, this returns a promise that settles when the request has ended. */
  onChange: (value: Value) => unknown;
}

/** A dropdown whose changes apply immediately. After a change that has failed, it shows `value` again. */
export function Select<Value extends string>(props: SelectProps<Value>) {
  /** The latest choice, while it is being saved. */
  const [pending, setPending] = createSignal<{ value: Value }>();
  const shown = () => pending()?.value ?? props.value;

  async function change(value: Value) {
    const choice = setPending({ value });
    try {
      await props.onChange(value);
    } finally {
      if (pending() === choice) setPending(undefined);
    }
  }

  return (
    <span class="select-wrapper">
      <select
        class="select"
        aria-label={props.label}
        onChange={(event) => change(event.currentTarget.value as Value)}
      >
        <For each={props.options}>
          {([value, name]) => (
            <option value={value} selected={value === shown()}>
              {name}
            </option>
          )}
        </For>
      </select>
      <Icon name="down" small />
    </span>
  );
}
