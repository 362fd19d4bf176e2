// Whether the details pane is open. This persists across folders. A URL with `&details` starts with it open.

import { createSignal } from "solid-js";
import { isGuest } from "../router";

const [isOpen, setOpen] = createSignal(new URLSearchParams(location.search).has("details"));

// Guests may not see the versions of a file.
export const isDetailsOpen = () => isOpen() && !isGuest();

export function toggleDetails() {
  setOpen(!isOpen());
}
