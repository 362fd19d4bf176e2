// The messages that the server sends over a room's socket. Source: `larder-rest-proto/src/rooms.rs`.

import type { Schemas } from "../api/types";

export type Participant = Schemas["RoomParticipant"];
export type OfferedFile = Schemas["RoomFile"];
/** The server always sends every field, although the OpenAPI document marks them as optional. */
export type Transfer = Required<Schemas["RoomTransfer"]>;

/** The relay's request for a range of chunks. */
export interface PartRequest {
  transfer_id: string;
  first_chunk: number;
  chunks: number;
}

export type Message =
  | { type: "ROOM_STATE"; participants: Participant[]; transfers: Transfer[] }
  | { type: `FILE_SHARE_${"OFFER" | "ACCEPT" | "REJECT" | "PROGRESS" | "COMPLETE"}`; transfer: Transfer }
  | ({ type: "FILE_SHARE_REQUEST" } & PartRequest)
  | { type: "SIGNAL"; from: string; sdp?: string; signature?: string; transfer_id?: string }
  | { type: "ERROR"; status: number; code: string; message: string };

export function isFinished(transfer: Transfer): boolean {
  return !["pending", "active", "paused"].includes(transfer.status);
}

/** Returns true if a transfer can use a data channel. Several files need the server, which builds the zip. */
export function canGoDirect(transfer: Transfer): boolean {
  return transfer.direct && transfer.file_count === 0 && transfer.file_size > 0;
}
