// Tracks whether the user is dragging or about to click, so that lists can delay moving their rows.

const IDLE_AFTER_MS = 400;

let isDown = false;
let lastMove = 0;

/** Returns true while a button is held down, and briefly after the pointer has moved. */
export function isPointerBusy(): boolean {
  return isDown || Date.now() - lastMove < IDLE_AFTER_MS;
}

export function trackPointer() {
  addEventListener("pointerdown", () => (isDown = true), true);
  for (const end of ["pointerup", "pointercancel", "dragend"])
    addEventListener(end, () => (isDown = false), true);
  addEventListener("pointermove", () => (lastMove = Date.now()), { capture: true, passive: true });
}
