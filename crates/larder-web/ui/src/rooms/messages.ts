// What the server says about a room. Source: `larder-messages/src/rooms.rs`.

export interface Participant {
  participant_id: string;
  name: string;
  user: string | null;
  online: boolean;
}

export interface OfferedFile {
  path: string;
  size: number;
  modified_ms?: number;
  executable?: boolean;
}

export interface Transfer {
  transfer_id: string;
  offer_id: string;
  sender_id: string;
  receiver_id: string | null;
  filename: string;
  file_size: number;
  mime_type: string | null;
  file_count: number;
  chunk_size: number;
  status: "pending" | "active" | "paused" | "completed" | "failed" | "cancelled" | "rejected";
  progress_percent: number;
  bytes_transferred: number;
  speed_bytes_per_s: number;
  eta_seconds: number | null;
  error: string | null;
  waiting_for: string | null;
  source: "sender" | "server";
  stays: boolean;
  accepted: boolean;
  offer_sealed: boolean;
  accept_sealed: boolean;
  signature: string | null;
  accept_signature: string | null;
  file_hash: string | null;
  hash_signature: string | null;
  verifies: boolean;
  verified: boolean;
  content_url: string | null;
  direct: boolean;
}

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
