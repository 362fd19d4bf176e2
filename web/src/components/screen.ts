import { createSignal } from "solid-js";

let matchesPhone: (() => boolean) | undefined;

/** Whether the styles use the phone layout. Reactive, because rotating a phone can change the layout. */
export function isPhone(): boolean {
  matchesPhone ??= watchQuery(matchMedia("(max-width: 700px)"));
  return matchesPhone();
}

function watchQuery(query: MediaQueryList) {
  const [matches, setMatches] = createSignal(query.matches);
  query.addEventListener("change", (event) => setMatches(event.matches));
  return matches;
}
