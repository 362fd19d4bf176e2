// Selects an entry by long press. iOS has no event for this, and Android fires `contextmenu`.

const LONG_PRESS_MS = 450;

/** Calls `select` if the touch that fired `pointerdown` is held, and suppresses the press's other effects. */
export function onLongPress(down: PointerEvent, select: () => void) {
  if (down.pointerType !== "touch" || (down.target as Element).closest("button, input")) return;
  const controller = new AbortController();
  const options = { capture: true, signal: controller.signal };
  const timer = setTimeout(hold, LONG_PRESS_MS);

  function hold() {
    clearTimeout(timer);
    select();
    addEventListener("click", (click) => (swallow(click), controller.abort()), options);
  }

  addEventListener("contextmenu", (menu) => (swallow(menu), hold()), options);
  // Scrolling cancels the pointer.
  for (const end of ["pointerup", "pointercancel"]) addEventListener(end, () => clearTimeout(timer), options);
  for (const next of ["pointerdown", "keydown"])
    addEventListener(next, () => (clearTimeout(timer), controller.abort()), options);
}

function swallow(event: Event) {
  event.preventDefault();
  event.stopPropagation();
}
