// The icons of the app: lines on a grid of 24, as SVG paths in `icons.json`.

import shapes from "./icons.json";

export type IconName = keyof typeof shapes;

/** An icon. Without a label, it only repeats what the text beside it says, and screen readers skip it. */
export function Icon(props: { name: IconName; small?: boolean; class?: string; label?: string }) {
  return (
    <svg
      class={`i ${props.class ?? ""}`}
      classList={{ s: props.small }}
      viewBox="0 0 24 24"
      role={props.label ? "img" : undefined}
      aria-label={props.label}
      aria-hidden={props.label ? undefined : "true"}
    >
      <path d={shapes[props.name]} />
    </svg>
  );
}
