// A finger that rests on an entry selects it. iPhones have no event for that, and Android asks for a menu.

const pressMs = 450;

/** Runs `select` if the finger of a `pointerdown` event stays. The press then does nothing else. */
export function onLongPress(down: PointerEvent, select: () => void) {
  if (down.pointerType !== "touch" || (down.target as Element).closest("button, input")) return;
  const stop = new AbortController();
  const options = { capture: true, signal: stop.signal };
  const timer = setTimeout(hold, pressMs);

  function hold() {
    clearTimeout(timer);
    select();
    addEventListener("click", (click) => (swallow(click), stop.abort()), options);
  }

  addEventListener("contextmenu", (menu) => (swallow(menu), hold()), options);
  // Scrolling cancels the pointer.
  for (const end of ["pointerup", "pointercancel"]) addEventListener(end, () => clearTimeout(timer), options);
  for (const next of ["pointerdown", "keydown"])
    addEventListener(next, () => (clearTimeout(timer), stop.abort()), options);
}

function swallow(event: Event) {
  event.preventDefault();
  event.stopPropagation();
}
