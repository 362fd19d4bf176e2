// Accepts offers. By default the file arrives as a regular download, which uses no page memory and continues if
// the tab is closed. If the sender is a browser on the same network, `direct/` fetches the file instead.

import type { RoomClient } from "./client";
import { offerFields } from "./content";
import { isFinished, type OfferedFile, type Transfer } from "./messages";

export interface ReceiverDeps {
  client: RoomClient;
  /** Starts a direct transfer. Returns false if that is not possible. */
  receiveDirectly: (transfer: Transfer) => Promise<boolean>;
}

export function createReceiver({ client, receiveDirectly }: ReceiverDeps) {
  const { api, room, state } = client;
  /** The IDs of the offers being received. A restarted server has forgotten that they were accepted. */
  const inProgress = new Set<string>();

  client.onMessage((message) => {
    if (message.type === "ROOM_STATE") message.transfers.forEach(acceptAgainIfForgotten);
    else if ("transfer" in message) acceptAgainIfForgotten(message.transfer);
  });

  function acceptAgainIfForgotten({ offer_id }: Transfer) {
    const transfers = state.transfers.filter((transfer) => transfer.offer_id === offer_id);
    const ownTransfer = transfers.find(
      (transfer) => transfer.receiver_id === room()!.self && transfer.accepted,
    );
    if (ownTransfer && !isFinished(ownTransfer)) inProgress.add(offer_id);
    else if (inProgress.delete(offer_id) && !ownTransfer) postAccept(transfers[0]!).catch(() => {});
  }

  function postAccept(offer: Transfer): Promise<Transfer> {
    const signature = room()!.sign(["accept", offer.offer_id, false]);
    return api.accept(room()!, offer.transfer_id, { sealed: false, signature });
  }

  /** Returns the files of an offer, and whether the offer was signed by someone who knows the code. */
  async function inspect(offer: Transfer): Promise<{ files: OfferedFile[]; isSigned: boolean }> {
    const current = room()!;
    const files = offer.file_count > 0 ? await api.listFiles(current, offer.transfer_id) : [];
    const fields = offerFields(offer.offer_id, offer, offer.offer_sealed, files);
    return { files, isSigned: offer.signature === current.sign(fields) };
  }

  /** Accepts an offer, and starts receiving it. */
  async function accept(offer: Transfer) {
    const transfer = await postAccept(offer);
    if (!(await receiveDirectly(transfer))) api.download(transfer);
  }

  return { inspect, accept };
}
