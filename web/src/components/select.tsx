import { For } from "solid-js";
import "./card.css";
import { Icon } from "./icon";

interface PickProps<Value extends string> {
  label: string;
  value: Value;
  /** The values with their names. */
  options: readonly (readonly [Value, string])[];
  onPick: (value: Value) => void;
}

/** One of a few values, which counts at once. */
export function Pick<Value extends string>(props: PickProps<Value>) {
  return (
    <span class="picker">
      <select
        class="pick"
        aria-label={props.label}
        onChange={(event) => props.onPick(event.currentTarget.value as Value)}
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
