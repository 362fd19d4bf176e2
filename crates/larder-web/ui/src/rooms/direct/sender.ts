// The sender's end of the direct path: one channel for each transfer, which its receiver opens.

import { createEffect, createRoot } from "solid-js";
import { isOver, onMessage, state } from "../room";
import { isAcceptSigned, offered } from "../sending";
import { serveChannel } from "./channel";
import { noteWay, onDescription, sendDescription } from "./ways";

/** Ends the channel of a transfer. */
const closers = new Map<string, () => void>();

onDescription("receiver_id", (transfer, offer) => {
  const id = transfer.transfer_id;
  const content = offered(transfer.offer_id);
  if (!content || isOver(transfer) || !isAcceptSigned(transfer)) return;
  closers.get(id)?.();
  const { answer, close } = serveChannel(content, offer, () => noteWay(id, "channel"));
  closers.set(id, close);
  answer.then((sdp) => sendDescription(transfer, sdp)).catch(close);
});

onMessage((message) => message.type === "FILE_SHARE_REQUEST" && noteWay(message.transfer_id, "relay"));

createRoot(() =>
  createEffect(() => {
    const going = state.transfers.filter((one) => !isOver(one)).map((one) => one.transfer_id);
    for (const [id, close] of closers) if (!going.includes(id) && closers.delete(id)) close();
  }),
);
