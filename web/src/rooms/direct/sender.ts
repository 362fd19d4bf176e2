// The sending side of direct transfers. The receiver of each transfer opens one data channel.

import { createEffect } from "solid-js";
import type { RoomClient } from "../client";
import { isFinished } from "../messages";
import type { Sender } from "../sender";
import { serveChannel } from "./channel";
import type { RouteLog } from "./routes";
import { onDescription, sendDescription } from "./signaling";

export interface DirectSenderDeps {
  client: RoomClient;
  sender: Sender;
  routes: RouteLog;
}

/** Must be called inside a reactive root. */
export function startDirectSender({ client, sender, routes }: DirectSenderDeps) {
  /** The function that closes each open channel, by transfer ID. */
  const channels = new Map<string, () => void>();

  onDescription(client, "receiver_id", (transfer, offer) => {
    const id = transfer.transfer_id;
    const content = sender.offeredContent(transfer.offer_id);
    if (!content || isFinished(transfer) || !sender.isAcceptSigned(transfer)) return;
    channels.get(id)?.();
    const { answer, close } = serveChannel(content, offer, () => routes.record(id, "channel"));
    channels.set(id, close);
    answer.then((sdp) => sendDescription(client, transfer, sdp)).catch(close);
  });

  client.onMessage((message) => {
    if (message.type === "FILE_SHARE_REQUEST") routes.record(message.transfer_id, "relay");
  });

  createEffect(() => {
    const unfinished = client.state.transfers.filter((transfer) => !isFinished(transfer));
    for (const [id, close] of channels) {
      if (unfinished.some((transfer) => transfer.transfer_id === id)) continue;
      channels.delete(id);
      close();
    }
  });
}
