// Tells the browser's other tabs about a login or a logout, because all of them share one cookie.

import { basePath } from "../router";

type Message = "logged-in" | "logged-out";

let channel: BroadcastChannel | undefined;

export function listenToOtherTabs(listener: (message: Message) => void) {
  channel = new BroadcastChannel(`session ${basePath}`);
  channel.onmessage = ({ data }) => listener(data);
}

export function tellOtherTabs(message: Message) {
  channel?.postMessage(message);
}
