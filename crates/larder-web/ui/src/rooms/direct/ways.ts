// What both ends of the direct path have in common: signed descriptions, and which way the bytes have taken.

import { createSignal } from "solid-js";
import type { Transfer } from "../messages";
import { onMessage, room, sendMessage, state } from "../room";

const [changed, change] = createSignal(undefined, { equals: false });

/** Returns true if a transfer can take a data channel. Several files need the server, which makes the zip. */
export function mayGoDirect(transfer: Transfer): boolean {
  return transfer.direct && transfer.file_count === 0 && transfer.file_size > 0;
}

/** Returns true if a transfer has taken a data channel, and none of its bytes has passed the server. */
export function isDirect(transfer: Transfer): boolean {
  changed();
  return sessionStorage.getItem(`way ${transfer.transfer_id}`) === "channel";
}

/** Notes a way that bytes take. What the server has seen, it has seen for good. */
export function noteWay(transferId: string, way: "channel" | "relay") {
  const key = `way ${transferId}`;
  if (["relay", way].includes(sessionStorage.getItem(key)!)) return;
  sessionStorage.setItem(key, way);
  change();
}

/** Sends the description of this end of a channel to the other end. */
export function sendDescription({ transfer_id, offer_id, sender_id, receiver_id }: Transfer, sdp: string) {
  const { self, sign } = room()!;
  const to = self === sender_id ? receiver_id : sender_id;
  sendMessage({ type: "SIGNAL", to, transfer_id, sdp, signature: sign(["sdp", offer_id, sdp]) });
}

/** Calls `listener` for each description from the `end` of a transfer, if it is signed with the code. */
export function onDescription(
  end: "sender_id" | "receiver_id",
  listener: (transfer: Transfer, sdp: string) => void,
) {
  onMessage((message) => {
    if (message.type !== "SIGNAL" || typeof message.sdp !== "string") return;
    const { from, sdp, signature, transfer_id } = message;
    const transfer = state.transfers.find((one) => one.transfer_id === transfer_id && one[end] === from);
    if (transfer && signature === room()!.sign(["sdp", transfer.offer_id, sdp])) listener(transfer, sdp);
  });
}
