// When a key is a command. Single letters can be turned off, because speech input types them by accident.
// Source: WCAG 2.2, 2.1.4.

import { createSignal } from "solid-js";

const [hasLetters, setLetters] = createSignal(localStorage.getItem("letters") !== "off");
export { hasLetters };

/** Turns commands of one letter on or off, and remembers it in this browser. */
export function toggleLetters() {
  localStorage.setItem("letters", setLetters(!hasLetters()) ? "on" : "off");
}

/** Returns true unless the event belongs to a field, a dialog or a menu. */
export function isOfPage(event: Event): boolean {
  const isInField = (event.target as Element).closest?.("input, textarea, select, [contenteditable]");
  return (
    !event.defaultPrevented && !isInField && !document.querySelector("dialog[open], [aria-modal], .menu")
  );
}

/** Returns the name of a key, such as `n`, `Enter` or `Ctrl a`; an empty one if it is not a command. */
export function shortcutOf(event: KeyboardEvent): string {
  if (!isOfPage(event)) return "";
  // Some keyboards type signs with Ctrl and Alt together.
  if (event.altKey && !event.ctrlKey) return "";
  if ((event.ctrlKey && !event.altKey) || event.metaKey) return `Ctrl ${event.key}`;
  const isLetter = event.key.length === 1 && event.key !== " ";
  return isLetter ? (hasLetters() ? event.key.toLowerCase() : "") : event.key;
}
