// Finds out whether another tab is sending an offer. All tabs of a browser are the same participant, but only
// the tab in which the files were chosen can read them. Web Locks would be simpler, but need HTTPS.

import { createSignal, onCleanup } from "solid-js";

const CHANNEL = "room-offers";
/** How often to ask. A tab that has not responded by the next time counts as closed. */
const POLL_MS = 1000;

/** Responds to other tabs that ask for one of this tab's offers. */
export function respondToOtherTabs(hasOffer: (offerId: string) => boolean) {
  const channel = new BroadcastChannel(CHANNEL);
  channel.onmessage = ({ data }) => hasOffer(data.wanted) && channel.postMessage({ found: data.wanted });
}

/** Returns a signal that is true while another tab has the files, and `undefined` until that is known. */
export function watchOtherTabs(offerId: string) {
  const [isFound, setFound] = createSignal<boolean>();
  const channel = new BroadcastChannel(CHANNEL);
  let isWaiting = false;
  function ask() {
    if (isWaiting) setFound(false);
    isWaiting = true;
    channel.postMessage({ wanted: offerId });
  }
  channel.onmessage = ({ data }) => {
    if (data.found !== offerId) return;
    isWaiting = false;
    setFound(true);
  };
  ask();
  const timer = setInterval(ask, POLL_MS);
  onCleanup(() => {
    clearInterval(timer);
    channel.close();
  });
  return isFound;
}
