// Accepts offers. The browser then makes an ordinary download, which needs no memory and not even this page;
// or the server writes the files into a project. From a browser nearby, `direct/` fetches the file.

import { base } from "../address";
import { offerFields } from "./content";
import { receiveDirectly } from "./direct/receiver";
import "./direct/sender";
import type { OfferedFile, Transfer } from "./messages";
import { callRoom, isOver, onMessage, room, state } from "./room";

/** A folder of a project. */
export interface Place {
  project: string;
  path: string;
  name: string;
}

/** Returns the files of an offer, and whether its description comes from a participant who knows the code. */
export async function inspect(offer: Transfer): Promise<{ files: OfferedFile[]; isSigned: boolean }> {
  const { sign } = room()!;
  const list = () => callRoom<{ files: OfferedFile[] }>("GET", [offer.transfer_id, "files"]);
  const files = offer.file_count > 0 ? (await list()).files : [];
  const id = offer.offer_id;
  const fields =
    offer.source === "server" ? ["drive", id] : offerFields(id, offer, offer.offer_sealed, files);
  return { files, isSigned: offer.signature === sign(fields) };
}

/** Accepts an offer: into a project, or as a download. */
export async function accept(offer: Transfer, place?: Place) {
  sessionStorage.setItem(`place ${offer.offer_id}`, JSON.stringify(place ?? null));
  const transfer = await answer(offer);
  if (!place && !(await receiveDirectly(transfer))) download(transfer);
}

/** Returns the folder into which this tab has accepted an offer. */
export function placeOf(offer: Transfer): Place | null {
  return JSON.parse(sessionStorage.getItem(`place ${offer.offer_id}`) ?? "null");
}

function answer(offer: Transfer): Promise<Transfer> {
  const { project, path } = placeOf(offer) ?? {};
  const signature = room()!.sign(["accept", offer.offer_id, false]);
  return callRoom("POST", [offer.transfer_id, "accept"], { sealed: false, signature, project, path });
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
