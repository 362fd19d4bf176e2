// The code of a room, and the keys that it gives. The server never gets the words, only the proof.
// `docs/design/room-keys.md` has the rules, and examples.

import { argon2idAsync } from "@noble/hashes/argon2.js";
import { blake3 } from "@noble/hashes/blake3.js";
import { bytesToHex } from "@noble/hashes/utils.js";
import list from "../../../../larder-remote/src/room/words.txt?raw";

const known = list.trim().split("\n");
const wordCount = 4;
/** No two words begin with the same letters of this number. */
const enoughLetters = 4;
/** Memory in KiB, passes, lanes and key length. They must match `larder-remote/src/room/code.rs`. */
const argon2Options = { m: 19 * 1024, t: 2, p: 1, dkLen: 32 };

export interface Code {
  /** The number of the room. */
  room: string;
  words: string[];
}

/** What is signed. */
export type Field = string | number | boolean;

export interface Keys {
  /** Shows the server that the code is known. */
  proof: string;
  /** Returns the signature of fields, such as `["sdp", offerId, sdp]`. */
  sign: (fields: Field[]) => string;
}

export function newCode(): Code {
  const [room, ...words] = crypto.getRandomValues(new Uint32Array(1 + wordCount));
  return { room: String(1000 + (room! % 9000)), words: words.map((one) => known[one % known.length]!) };
}

/** Reads a code or a link. Returns the word that codes do not have, or `""` if the form is wrong. */
export function readCode(typed: string): Code | string {
  const text = typed.replace(/^.*\/rooms\/|\?[^#]*/g, "").toLowerCase();
  const [room = "", ...parts] = text.match(/\d+|\p{L}+/gu) ?? [];
  if (!/^[1-9]\d{3}$/.test(room) || parts.length !== wordCount) return "";
  const words = parts.map((part) =>
    known.find((word) => (part.length < enoughLetters ? word === part : word.startsWith(part))),
  );
  return parts[words.indexOf(undefined)] ?? { room, words: words as string[] };
}

export async function keysOf({ room, words }: Code): Promise<Keys> {
  const utf8 = new TextEncoder();
  const key = await argon2idAsync(words.join("-"), `larder room ${room}`, argon2Options);
  const deriveKey = (context: string) => blake3(key, { context: utf8.encode(context) });
  const signing = deriveKey("larder 2026 signatures of a room");
  return {
    proof: bytesToHex(deriveKey("larder 2026 join a room")),
    sign(fields) {
      const hash = blake3.create({ key: signing });
      for (const field of fields) {
        const text = String(typeof field === "boolean" ? Number(field) : field);
        hash.update(utf8.encode(`${utf8.encode(text).length}:${text},`));
      }
      return bytesToHex(hash.digest());
    },
  };
}
