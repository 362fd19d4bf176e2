import { For } from "solid-js";
import "./card.css";
import { Icon } from "./icon";

interface SelectProps<Value extends string> {
  label: string;
  value: Value;
  /** Pairs of value and label. */
  options: readonly (readonly [Value, string])[];
  onChange: (value: Value) => void;
}

/** A dropdown whose changes apply immediately. */
export function Select<Value extends string>(props: SelectProps<Value>) {
  return (
    <span class="select-wrapper">
      <select
        class="select"
        aria-label={props.label}
        onChange={(event) => props.onChange(event.currentTarget.value as Value)}
      >
        <For each={props.options}>
          {([value, name]) => (
            <option value={value} selected={value === props.value}>
              {name}
            </option>
          )}
        </For>
      </select>
      <Icon name="down" small />
    </span>
  );
}
