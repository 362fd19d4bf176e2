// The app's icons: line drawings on a 24×24 grid, stored as SVG paths in `icons.json`.

import shapes from "./icons.json";

export type IconName = keyof typeof shapes;

/** An icon. Without a label it is decorative, and screen readers skip it. */
export function Icon(props: { name: IconName; small?: boolean; class?: string; label?: string }) {
  return (
    <svg
      class={`svg-icon ${props.class ?? ""}`}
      classList={{ compact: props.small }}
      viewBox="0 0 24 24"
      role={props.label ? "img" : undefined}
      aria-label={props.label}
      aria-hidden={props.label ? undefined : "true"}
    >
      <path d={shapes[props.name]} />
    </svg>
  );
}
