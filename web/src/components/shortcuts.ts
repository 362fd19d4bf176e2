// When a key is a command. Single letters can be turned off, because speech input types them by accident.
// Source: WCAG 2.2, 2.1.4.

import { preferences } from "../settings/preferences";

/** Returns true if single letters are commands. */
export function hasLetters(): boolean {
  return preferences().letter_keys !== false;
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
