// Decides when a key press is a shortcut. Single-letter shortcuts can be turned off, because speech input
// triggers them by accident. See WCAG 2.2, 2.1.4.

import { preferences } from "../settings/preferences";

export function letterShortcutsEnabled(): boolean {
  return preferences().letter_keys !== false;
}

/** Returns true unless an input, a dialog or a menu should handle the event. */
export function isPageEvent(event: Event): boolean {
  const isInField = (event.target as Element).closest?.("input, textarea, select, [contenteditable]");
  return (
    !event.defaultPrevented && !isInField && !document.querySelector("dialog[open], [aria-modal], .menu")
  );
}

/** Returns the name of a shortcut, such as `n`, `Enter` or `Ctrl a`, or "" if the event is not a shortcut. */
export function shortcutOf(event: KeyboardEvent): string {
  if (!isPageEvent(event)) return "";
  // Some keyboard layouts type symbols with Ctrl+Alt (AltGr).
  if (event.altKey && !event.ctrlKey) return "";
  if ((event.ctrlKey && !event.altKey) || event.metaKey) return `Ctrl ${event.key}`;
  const isLetter = event.key.length === 1 && event.key !== " ";
  return isLetter ? (letterShortcutsEnabled() ? event.key.toLowerCase() : "") : event.key;
}
