// Argon2id with one lane, which makes it expensive to try codes. Browsers do not have it, and the content
// policy allows no WebAssembly. Sources: RFC 9106, and RFC 7693 for BLAKE2b.

const blocks = 19 * 1024;
const passes = 2;
const segment = blocks / 4;
const keyBytes = 32;
/** A block has 128 numbers of 64 bits. Here, each is two of 32 bits, the lower one first. */
const blockWords = 256;
const version = 0x13;
const typeId = 2;

/** The four numbers that each step of a round mixes. */
const steps = [0, 1, 2, 3, 4, 5, 6, 7].map((step) =>
  [0, 1, 2, 3].map((row) => 4 * row + ((step + (step < 4 ? 0 : row)) % 4)),
);

/** Returns the key of 32 bytes. The page can be drawn meanwhile. */
export async function argon2id(password: Uint8Array, salt: Uint8Array): Promise<Uint8Array> {
  const settings = [1, keyBytes, blocks, passes, version, typeId, password.length];
  const first = blake2b([...le(settings), ...password, ...le([salt.length]), ...salt, ...le([0, 0])], 64);
  const memory = new Uint32Array(blocks * blockWords);
  const bytes = new Uint8Array(memory.buffer);
  for (const at of [0, 1]) bytes.set(longHash([...first, ...le([at, 0])], 1024), at * 1024);
  for (let pass = 0; pass < passes; pass++)
    for (let slice = 0; slice < 4; slice++) {
      await new Promise((resolve) => setTimeout(resolve));
      fillSegment(memory, pass, slice);
    }
  return Uint8Array.from(longHash([...bytes.subarray(-1024)], keyBytes));
}

function fillSegment(memory: Uint32Array, pass: number, slice: number) {
  // Three blocks: zeros, what the addresses are made from, and the addresses.
  const own = new Uint32Array(3 * blockWords);
  const [input, addresses] = [blockWords, 2 * blockWords];
  own.set([pass, 0, 0, 0, slice, 0, blocks, 0, passes, 0, typeId], input);
  const isIndependent = pass === 0 && slice < 2;
  for (let index = 0; index < segment; index++) {
    if (isIndependent && index % 128 === 0) {
      own[input + 12]!++;
      own.fill(0, addresses);
      compress(own, 0, input, addresses);
      own.copyWithin(0, addresses).fill(0, addresses);
      compress(own, 0, addresses, addresses);
      own.fill(0, 0, input);
    }
    const at = slice * segment + index;
    if (pass === 0 && at < 2) continue;
    const before = ((at + blocks - 1) % blocks) * blockWords;
    const random = isIndependent ? own[addresses + 2 * (index % 128)]! : memory[before]!;
    const area = (pass === 0 ? at : 3 * segment + index) - 1;
    const back = Math.floor((area * upper(random * random, Math.imul(random, random))) / 2 ** 32);
    const other = ((pass === 0 ? 0 : (slice + 1) * segment) + area - 1 - back) % blocks;
    compress(memory, before, other * blockWords, at * blockWords);
  }
}

const v = new Uint32Array(blockWords);
/** The places in `v` that the steps of all rounds mix: first those of rows, then those of columns. */
const places = Uint8Array.from(
  Array.from({ length: 16 }, (_, round) =>
    steps.flat().map((at) => 2 * (round < 8 ? 16 * round + at : 2 * (round - 8) + 16 * (at >> 1) + (at & 1))),
  ).flat(),
);

/** Mixes the blocks at `x` and `y`, and adds the result to that at `to` with XOR. */
function compress(memory: Uint32Array, x: number, y: number, to: number) {
  for (let at = 0; at < blockWords; at++) memory[to + at]! ^= v[at] = memory[x + at]! ^ memory[y + at]!;
  for (let at = 0; at < places.length; at += 4) {
    const a = places[at]!;
    const b = places[at + 1]!;
    const c = places[at + 2]!;
    const d = places[at + 3]!;
    mix(a, b, d, 32);
    mix(c, d, b, 24);
    mix(a, b, d, 16);
    mix(c, d, b, 63);
  }
  for (let at = 0; at < blockWords; at++) memory[to + at]! ^= v[at]!;
}

/** `a += b + 2 × (lower half of a) × (lower half of b)`, then `d = (d ^ a)`, rotated to the right. */
function mix(a: number, b: number, d: number, bits: number) {
  const x = v[a]!;
  const y = v[b]!;
  const lower = (x + y + (Math.imul(x, y) << 1)) | 0;
  const higher = (v[a + 1]! + v[b + 1]! + upper(x + y + 2 * x * y, lower)) | 0;
  v[a] = lower;
  v[a + 1] = higher;
  const low = v[d]! ^ lower;
  const high = v[d + 1]! ^ higher;
  v[d] = bits < 32 ? (low >>> bits) | (high << -bits) : bits > 32 ? (low << 1) | (high >>> 31) : high;
  v[d + 1] = bits < 32 ? (high >>> bits) | (low << -bits) : bits > 32 ? (high << 1) | (low >>> 31) : low;
}

/** Returns what is above the lower 32 bits of a number, from these and the rounded whole. */
function upper(whole: number, lower: number): number {
  return Math.floor((whole - (lower >>> 0)) / 2 ** 32 + 0.5);
}

/** Returns numbers of 32 bits as bytes, the lowest first. */
function le(numbers: number[]): Uint8Array {
  return new Uint8Array(Uint32Array.from(numbers).buffer);
}

function longHash(input: number[], length: number): number[] {
  let hash = blake2b([...le([length]), ...input], Math.min(length, 64));
  const all = [];
  for (; length - all.length > 64; hash = blake2b(hash, 64)) all.push(...hash.slice(0, 32));
  return [...all, ...hash];
}

const start = (
  "6a09e667f3bcc908 bb67ae8584caa73b 3c6ef372fe94f82b a54ff53a5f1d36f1 " +
  "510e527fade682d1 9b05688c2b3e6c1f 1f83d9abfb41bd6b 5be0cd19137e2179"
)
  .split(" ")
  .map((digits) => BigInt(`0x${digits}`));
/** Where each round finds the numbers of the block. */
const order = (
  "0123456789abcdef ea489fd61c02b753 b8c052fdae367194 7931dcbe265a40f8 905724afe1bc683d " +
  "2c6a0b834d75fe19 c51fed4a0763928b db7ec13950f4862a 6fe9b308c2d714a5 a2847615fb9e3cd0"
).split(" ");

/** Slow, but it only begins and ends the work. */
function blake2b(input: number[], length: number): number[] {
  const hash = BigUint64Array.from(start);
  hash[0]! ^= BigInt(0x01010000 + length);
  for (let from = 0; from < input.length; from += 128) {
    const block = new BigUint64Array(16);
    new Uint8Array(block.buffer).set(input.slice(from, from + 128));
    const s = BigUint64Array.from([...hash, ...start]);
    s[12]! ^= BigInt(Math.min(from + 128, input.length));
    if (from + 128 >= input.length) s[14] = ~s[14]!;
    const half = (a: number, b: number, d: number, bits: bigint, word = 0n) => {
      s[a]! += s[b]! + word;
      const mixed = s[d]! ^ s[a]!;
      s[d] = (mixed >> bits) | (mixed << (64n - bits));
    };
    for (let step = 0; step < 96; step++) {
      const [a, b, c, d] = steps[step % 8] as [number, number, number, number];
      const word = (which: number) => block[parseInt(order[(step >> 3) % 10]![2 * (step % 8) + which]!, 16)];
      half(a, b, d, 32n, word(0));
      half(c, d, b, 24n);
      half(a, b, d, 16n, word(1));
      half(c, d, b, 63n);
    }
    hash.forEach((_, at) => (hash[at]! ^= s[at]! ^ s[at + 8]!));
  }
  return [...new Uint8Array(hash.buffer, 0, length)];
}
