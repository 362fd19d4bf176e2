// Whether the details pane is open. This persists across folders.

import { createSignal } from "solid-js";

const [isDetailsOpen, setDetailsOpen] = createSignal(false);
export { isDetailsOpen };

export function toggleDetails() {
  setDetailsOpen(!isDetailsOpen());
}
