// What the server says about a room. Source: `larder-messages/src/rooms.rs`.

import type { Schemas } from "../api/types";

export type Participant = Schemas["RoomParticipant"];
export type OfferedFile = Schemas["RoomFile"];
export type Transfer = Required<Schemas["RoomTransfer"]>;

export interface PieceRequest {
  transfer_id: string;
  first_chunk: number;
  chunks: number;
}

export type Message =
  | { type: "ROOM_STATE"; participants: Participant[]; transfers: Transfer[] }
  | { type: `FILE_SHARE_${"OFFER" | "ACCEPT" | "REJECT" | "PROGRESS" | "COMPLETE"}`; transfer: Transfer }
  | ({ type: "FILE_SHARE_REQUEST" } & PieceRequest)
  | { type: "SIGNAL"; from: string; sdp?: string; signature?: string; transfer_id?: string }
  | { type: "ERROR"; status: number; message: string };
