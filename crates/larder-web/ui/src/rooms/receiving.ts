// Accepts offers. The browser then makes an ordinary download, which needs no memory and not even this page.
// From a browser nearby, `direct/` fetches the file.

import { base } from "../address";
import { offerFields } from "./content";
import { receiveDirectly } from "./direct/receiver";
import "./direct/sender";
import type { OfferedFile, Transfer } from "./messages";
import { callRoom, isOver, onMessage, room, state } from "./room";

/** Returns the files of an offer, and whether its description comes from a participant who knows the code. */
export async function inspect(offer: Transfer): Promise<{ files: OfferedFile[]; isSigned: boolean }> {
  const { sign } = room()!;
  const list = () => callRoom<{ files: OfferedFile[] }>("GET", [offer.transfer_id, "files"]);
  const files = offer.file_count > 0 ? (await list()).files : [];
  const fields = offerFields(offer.offer_id, offer, offer.offer_sealed, files);
  return { files, isSigned: offer.signature === sign(fields) };
}

/** Accepts an offer, and starts to download it. */
export async function accept(offer: Transfer) {
  const transfer = await answer(offer);
  if (!(await receiveDirectly(transfer))) download(transfer);
}

function answer(offer: Transfer): Promise<Transfer> {
  const signature = room()!.sign(["accept", offer.offer_id, false]);
  return callRoom("POST", [offer.transfer_id, "accept"], { sealed: false, signature });
}

/** Starts the download of an accepted transfer. Several files come as a zip archive. */
export function download(transfer: Transfer) {
  const link = document.createElement("a");
  // The server says what the file is called.
  link.download = "";
  link.href = base + transfer.content_url + (transfer.file_count > 0 ? "?as=zip" : "");
  link.click();
}

/** The offers that are being received. A server that was started again has forgotten that. */
const underWay = new Set<string>();

onMessage((message) => {
  const changed =
    message.type === "ROOM_STATE" ? message.transfers : "transfer" in message ? [message.transfer] : [];
  for (const { offer_id } of changed) {
    const offers = state.transfers.filter((one) => one.offer_id === offer_id);
    const own = offers.find((one) => one.receiver_id === room()!.self && one.accepted);
    if (own && !isOver(own)) underWay.add(offer_id);
    else if (underWay.delete(offer_id) && !own) answer(offers[0]!).catch(() => {});
  }
});
