// Whether details are shown. This stays when the folder changes.

import { createSignal } from "solid-js";

const [isDetailed, setDetailed] = createSignal(false);
export { isDetailed };

export function toggleDetails() {
  setDetailed(!isDetailed());
}
