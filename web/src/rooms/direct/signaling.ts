// Exchanges WebRTC session descriptions (SDP) through the server, signed with the room's code.

import type { RoomClient } from "../client";
import type { Transfer } from "../messages";

/** Sends this peer's description to the other peer of a transfer. */
export function sendDescription(client: RoomClient, transfer: Transfer, sdp: string) {
  const { transfer_id, offer_id, sender_id, receiver_id } = transfer;
  const { self, sign } = client.room()!;
  const to = self === sender_id ? receiver_id : sender_id;
  client.sendMessage({ type: "SIGNAL", to, transfer_id, sdp, signature: sign(["sdp", offer_id, sdp]) });
}

/** Calls `listener` for each correctly signed description that comes from the given peer of a transfer. */
export function onDescription(
  client: RoomClient,
  peer: "sender_id" | "receiver_id",
  listener: (transfer: Transfer, sdp: string) => void,
) {
  client.onMessage((message) => {
    if (message.type !== "SIGNAL" || typeof message.sdp !== "string") return;
    const { from, sdp, signature, transfer_id } = message;
    const transfer = client.state.transfers.find(
      (other) => other.transfer_id === transfer_id && other[peer] === from,
    );
    if (transfer && signature === client.room()!.sign(["sdp", transfer.offer_id, sdp]))
      listener(transfer, sdp);
  });
}
