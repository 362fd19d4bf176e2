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

const state = new Int32Array(16);

/** Mixes a block into `chain`, which gets the result. */
function compress(chain: Int32Array, block: Int32Array, counter: number, length: number, flags: number) {
  const s = state;
  s.set(chain);
  for (let at = 0; at < 4; at++) s[8 + at] = start[at]!;
  s[12] = counter;
  s[13] = Math.floor(counter / 2 ** 32);
  s[14] = length;
  s[15] = flags;
  for (let at = 0; at < order.length; at += 16) {
    mix(0, 4, 8, 12, block[order[at]!]!, block[order[at + 1]!]!);
    mix(1, 5, 9, 13, block[order[at + 2]!]!, block[order[at + 3]!]!);
    mix(2, 6, 10, 14, block[order[at + 4]!]!, block[order[at + 5]!]!);
    mix(3, 7, 11, 15, block[order[at + 6]!]!, block[order[at + 7]!]!);
    mix(0, 5, 10, 15, block[order[at + 8]!]!, block[order[at + 9]!]!);
    mix(1, 6, 11, 12, block[order[at + 10]!]!, block[order[at + 11]!]!);
    mix(2, 7, 8, 13, block[order[at + 12]!]!, block[order[at + 13]!]!);
    mix(3, 4, 9, 14, block[order[at + 14]!]!, block[order[at + 15]!]!);
  }
  for (let at = 0; at < 8; at++) chain[at] = s[at]! ^ s[at + 8]!;
}

function mix(a: number, b: number, c: number, d: number, x: number, y: number) {
  const s = state;
  let va = s[a]!;
  let vb = s[b]!;
  let vc = s[c]!;
  let vd = s[d]!;
  va = (va + vb + x) | 0;
  vd ^= va;
  vd = (vd >>> 16) | (vd << 16);
  vc = (vc + vd) | 0;
  vb ^= vc;
  vb = (vb >>> 12) | (vb << 20);
  va = (va + vb + y) | 0;
  vd ^= va;
  vd = (vd >>> 8) | (vd << 24);
  vc = (vc + vd) | 0;
  vb ^= vc;
  vb = (vb >>> 7) | (vb << 25);
  s[a] = va;
  s[b] = vb;
  s[c] = vc;
  s[d] = vd;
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
    for (let at = 0; at < data.length;) {
      if (this.filled === blockBytes) this.endBlock();
      const taken = Math.min(blockBytes - this.filled, data.length - at);
      this.bytes.set(data.subarray(at, at + taken), this.filled);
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
