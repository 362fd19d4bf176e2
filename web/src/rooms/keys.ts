// Room codes, and the keys derived from them. The server receives only the proof, never the words.
// `docs/design/room-keys.md` has the specification and test vectors.

import { argon2idAsync } from "@noble/hashes/argon2.js";
import { blake3 } from "@noble/hashes/blake3.js";
import { bytesToHex } from "@noble/hashes/utils.js";
import wordList from "../../../crates/larder-client/src/room/words.txt?raw";

const WORDS = wordList.trim().split("\n");
const WORDS_PER_CODE = 4;
/** The length of a code from `larder send --long-code`. */
const WORDS_PER_LONG_CODE = 12;
/** No two words share a prefix of this length. */
const UNIQUE_PREFIX_LENGTH = 4;
/** Memory in KiB, passes, lanes and key length. They must match `larder-client/src/room/code.rs`. */
const ARGON2_OPTIONS = { m: 19 * 1024, t: 2, p: 1, dkLen: 32 };

export interface Code {
  /** The room number. */
  room: string;
  words: string[];
}

/** One value in a signed message. */
export type Field = string | number | boolean;

export interface Keys {
  /** Proves to the server that the client knows the code. */
  proof: string;
  /** Signs a message, such as `["sdp", offerId, sdp]`. */
  sign: (fields: Field[]) => string;
}

export function generateCode(): Code {
  const [room, ...words] = crypto.getRandomValues(new Uint32Array(1 + WORDS_PER_CODE));
  return { room: String(1000 + (room! % 9000)), words: words.map((random) => WORDS[random % WORDS.length]!) };
}

/** Parses a code or a link. On failure, returns the unknown word, or `""` if the format is wrong. */
export function parseCode(input: string): Code | string {
  const text = input.replace(/^.*\/rooms\/|\?[^#]*/g, "").toLowerCase();
  const [room = "", ...parts] = text.match(/\d+|\p{L}+/gu) ?? [];
  if (!/^[1-9]\d{3}$/.test(room) || ![WORDS_PER_CODE, WORDS_PER_LONG_CODE].includes(parts.length)) return "";
  const words = parts.map((part) =>
    WORDS.find((word) => (part.length < UNIQUE_PREFIX_LENGTH ? word === part : word.startsWith(part))),
  );
  return parts[words.indexOf(undefined)] ?? { room, words: words as string[] };
}

export async function deriveKeys({ room, words }: Code): Promise<Keys> {
  const utf8 = new TextEncoder();
  const key = await argon2idAsync(words.join("-"), `larder room ${room}`, ARGON2_OPTIONS);
  const deriveKey = (context: string) => blake3(key, { context: utf8.encode(context) });
  const signingKey = deriveKey("larder 2026 signatures of a room");
  return {
    proof: bytesToHex(deriveKey("larder 2026 join a room")),
    sign(fields) {
      const hash = blake3.create({ key: signingKey });
      for (const field of fields) {
        const text = String(typeof field === "boolean" ? Number(field) : field);
        hash.update(utf8.encode(`${utf8.encode(text).length}:${text},`));
      }
      return bytesToHex(hash.digest());
    },
  };
}
