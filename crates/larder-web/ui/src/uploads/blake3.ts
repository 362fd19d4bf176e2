// BLAKE3, the hash that the server has for each file; browsers do not have it. Source: the BLAKE3 paper, § 2.

const start = [
  0x6a09e667, 0xbb67ae85, 0x3c6ef372, 0xa54ff53a, 0x510e527f, 0x9b05688c, 0x1f83d9ab, 0x5be0cd19,
];
/** Where each round finds the words of the block. */
const order = (() => {
  const next = [2, 6, 3, 10, 7, 0, 4, 13, 1, 11, 12, 5, 9, 14, 15, 8];
  let words = next.map((_, at) => at);
  return Uint8Array.from(
    Array.from({ length: 7 }, () => {
      const round = words;
      words = next.map((at) => round[at]!);
      return round;
    }).flat(),
  );
})();

const chunkStart = 1;
const chunkEnd = 2;
const parent = 4;
const root = 8;
const modes = { plain: 0, keyed: 16, context: 32, material: 64 };
const blockBytes = 64;
const chunkBytes = 1024;

const rotated = (word: number, bits: number) => (word >>> bits) | (word << (32 - bits));

/** Mixes a block into `chain`, which gets the result. Variables are twice as fast as an array. */
// prettier-ignore
function compress(chain: Int32Array, block: Int32Array, counter: number, length: number, flags: number) {
  let v0 = chain[0]!, v1 = chain[1]!, v2 = chain[2]!, v3 = chain[3]!;
  let v4 = chain[4]!, v5 = chain[5]!, v6 = chain[6]!, v7 = chain[7]!;
  let v8 = start[0]! | 0, v9 = start[1]! | 0, v10 = start[2]! | 0, v11 = start[3]! | 0;
  let v12 = counter | 0, v13 = (counter / 2 ** 32) | 0, v14 = length, v15 = flags, held;
  for (let at = 0; at < order.length; at += 8) {
    v0 = (v0 + v4 + block[order[at + 0]!]!) | 0; v12 = rotated(v12 ^ v0, 16);
    v8 = (v8 + v12) | 0; v4 = rotated(v4 ^ v8, 12);
    v0 = (v0 + v4 + block[order[at + 1]!]!) | 0; v12 = rotated(v12 ^ v0, 8);
    v8 = (v8 + v12) | 0; v4 = rotated(v4 ^ v8, 7);
    v1 = (v1 + v5 + block[order[at + 2]!]!) | 0; v13 = rotated(v13 ^ v1, 16);
    v9 = (v9 + v13) | 0; v5 = rotated(v5 ^ v9, 12);
    v1 = (v1 + v5 + block[order[at + 3]!]!) | 0; v13 = rotated(v13 ^ v1, 8);
    v9 = (v9 + v13) | 0; v5 = rotated(v5 ^ v9, 7);
    v2 = (v2 + v6 + block[order[at + 4]!]!) | 0; v14 = rotated(v14 ^ v2, 16);
    v10 = (v10 + v14) | 0; v6 = rotated(v6 ^ v10, 12);
    v2 = (v2 + v6 + block[order[at + 5]!]!) | 0; v14 = rotated(v14 ^ v2, 8);
    v10 = (v10 + v14) | 0; v6 = rotated(v6 ^ v10, 7);
    v3 = (v3 + v7 + block[order[at + 6]!]!) | 0; v15 = rotated(v15 ^ v3, 16);
    v11 = (v11 + v15) | 0; v7 = rotated(v7 ^ v11, 12);
    v3 = (v3 + v7 + block[order[at + 7]!]!) | 0; v15 = rotated(v15 ^ v3, 8);
    v11 = (v11 + v15) | 0; v7 = rotated(v7 ^ v11, 7);
    // Diagonals become columns, and after their half of the round diagonals again.
    held = v8; v8 = v10; v10 = held; held = v9; v9 = v11; v11 = held;
    if (at % 16 === 0) {
      held = v4; v4 = v5; v5 = v6; v6 = v7; v7 = held;
      held = v15; v15 = v14; v14 = v13; v13 = v12; v12 = held;
    } else {
      held = v7; v7 = v6; v6 = v5; v5 = v4; v4 = held;
      held = v12; v12 = v13; v13 = v14; v14 = v15; v15 = held;
    }
  }
  chain[0] = v0 ^ v8; chain[1] = v1 ^ v9; chain[2] = v2 ^ v10; chain[3] = v3 ^ v11;
  chain[4] = v4 ^ v12; chain[5] = v5 ^ v13; chain[6] = v6 ^ v14; chain[7] = v7 ^ v15;
}

export class Blake3 {
  /** The results of whole subtrees, largest first. */
  private stack: Int32Array[] = [];
  private key: Int32Array;
  private mode: number;
  private chain: Int32Array;
  private chunks = 0;
  /** The bytes of the present chunk. The last block waits, because the end is mixed in differently. */
  private taken = 0;
  private bytes = new Uint8Array(blockBytes);
  private block = new Int32Array(this.bytes.buffer);
  private filled = 0;

  /** With a key of 32 bytes, the hash is a signature. The other modes are for `deriveKey`. */
  constructor(key?: Uint8Array, mode: keyof typeof modes = key ? "keyed" : "plain") {
    this.key = key ? new Int32Array(key.slice().buffer) : Int32Array.from(start);
    this.mode = modes[mode];
    this.chain = this.key.slice();
  }

  update(data: Uint8Array): this {
    const words = new DataView(data.buffer, data.byteOffset, data.length);
    for (let at = 0; at < data.length;) {
      if (this.filled === blockBytes) this.endBlock();
      const taken = Math.min(blockBytes - this.filled, data.length - at);
      if (taken < blockBytes) this.bytes.set(data.subarray(at, at + taken), this.filled);
      else for (let word = 0; word < 16; word++) this.block[word] = words.getInt32(at + 4 * word, true);
      this.filled += taken;
      at += taken;
    }
    return this;
  }

  /** Returns the hash in hexadecimal digits. */
  digits(): string {
    return hex(this.digest());
  }

  /** Returns the hash. */
  digest(): Uint8Array {
    this.bytes.fill(0, this.filled);
    const first = this.taken === 0 ? chunkStart : 0;
    const isOnly = this.stack.length === 0 ? root : 0;
    compress(this.chain, this.block, this.chunks, this.filled, first | chunkEnd | isOnly | this.mode);
    let hash: Int32Array = this.chain;
    while (this.stack.length > 0) {
      const left = this.stack.pop()!;
      hash = this.joined(left, hash, this.stack.length === 0 ? root : 0);
    }
    return new Uint8Array(hash.buffer);
  }

  private endBlock() {
    const isLast = this.taken === chunkBytes - blockBytes;
    const flags = (this.taken === 0 ? chunkStart : 0) | (isLast ? chunkEnd : 0);
    compress(this.chain, this.block, this.chunks, blockBytes, flags | this.mode);
    this.taken += blockBytes;
    this.filled = 0;
    if (isLast) this.endChunk();
  }

  private endChunk() {
    this.chunks += 1;
    let hash: Int32Array = this.chain;
    // Two subtrees of one size become one.
    for (let count = this.chunks; count % 2 === 0; count /= 2) hash = this.joined(this.stack.pop()!, hash, 0);
    this.stack.push(hash);
    this.chain = this.key.slice();
    this.taken = 0;
  }

  private joined(left: Int32Array, right: Int32Array, flags: number): Int32Array {
    const block = new Int32Array(16);
    block.set(left);
    block.set(right, 8);
    const hash = this.key.slice();
    compress(hash, block, 0, blockBytes, parent | flags | this.mode);
    return hash;
  }
}

/** Returns a key of 32 bytes for the one purpose that `context` names. */
export function deriveKey(context: string, material: Uint8Array): Uint8Array {
  const key = new Blake3(undefined, "context").update(new TextEncoder().encode(context)).digest();
  return new Blake3(key, "material").update(material).digest();
}

export function hex(bytes: Uint8Array): string {
  return Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
}
