// Whether the details pane is open. This persists across folders.

import { createSignal } from "solid-js";
import { isGuest } from "../router";

const [isDetailsOpen, setDetailsOpen] = createSignal(false);
export { isDetailsOpen };

export function toggleDetails() {
  // Guests may not see the versions of a file.
  if (!isGuest()) setDetailsOpen(!isDetailsOpen());
}
