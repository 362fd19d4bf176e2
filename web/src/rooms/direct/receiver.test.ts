import { expect, test, vi } from "vitest";
import { CODE, advance, memoryStorage, setUpClient, sign, transfer, useFakeEnvironment } from "../fixtures";
import type { Transfer } from "../messages";
import type { PartialFiles } from "./partial-files";
import { createDirectReceiver, type DirectReceiverDeps } from "./receiver";
import { createRouteLog } from "./routes";

useFakeEnvironment();

const encode = (text: string) => new TextEncoder().encode(text);

/** An accepted transfer of the text "hello". The fake worker uses a file's content as its hash. */
function accepted(fields: Partial<Transfer> = {}): Transfer {
  return transfer({
    receiver_id: "self",
    accepted: true,
    status: "active",
    direct: true,
    hash_signature: sign(["hash", "offer", "hello"]),
    ...fields,
  });
}

/** `channel` is what the data channel delivers before it closes. The relay delivers the rest of `relay`. */
async function setUp({ channel = "hello", relay = "hello", partial = undefined as string | undefined } = {}) {
  const fixture = setUpClient();
  const disk = { partial, saved: undefined as string | undefined };
  const commands = {
    open: () => disk.partial!.length,
    append: vi.fn((batch: Uint8Array[]) => {
      for (const bytes of batch) disk.partial += new TextDecoder().decode(bytes);
      return disk.partial!.length;
    }),
    finish: () => disk.partial,
    reset: () => (disk.partial = "").length,
    close() {},
  };
  const run = async (name: keyof typeof commands, argument: never) => commands[name](argument);
  const partialFiles = {
    startWorker: () => ({ run, stop() {} }),
    create: async () => ((disk.partial = ""), true),
    getHandle: async () => ({}),
    isInProgress: async () => disk.partial !== undefined && disk.saved === undefined,
    save: async () => void (disk.saved = disk.partial),
    remove: async () => void (disk.partial = undefined),
  } as unknown as PartialFiles;
  const readChannel = vi.fn<DirectReceiverDeps["readChannel"]>(async function* (position) {
    if (position < channel.length) yield encode(channel.slice(position));
  });
  fixture.api.fetchContent.mockImplementation(async (_, offset) => {
    const body = new ReadableStream({
      start(controller) {
        controller.enqueue(encode(relay.slice(offset)));
        controller.close();
      },
    });
    return { status: 206, body } as Response;
  });
  const routes = createRouteLog(memoryStorage());
  const callbacks = { onNotice: vi.fn(), onError: vi.fn() };
  const { client } = fixture;
  const receiver = createDirectReceiver({
    client,
    routes,
    partialFiles,
    readChannel,
    hasWebRtc: true,
    ...callbacks,
  });
  await client.join(CODE);

  async function receive(own = accepted()) {
    await fixture.pushState([own]);
    const hasStarted = await receiver.receive(own);
    await advance();
    return hasStarted;
  }
  return { ...fixture, ...callbacks, commands, disk, readChannel, receive, receiver, routes };
}

test("a verified file is saved, and the sender gets a signed receipt", async () => {
  const { api, disk, receive, receiver, routes } = await setUp();
  await receive();
  expect(disk.saved).toBe("hello");
  const receipt = { bytes_transferred: 5, verified: true, signature: sign(["receipt", "offer"]) };
  expect(api.report).toHaveBeenCalledExactlyOnceWith(expect.anything(), "offer", receipt);
  expect(routes.isDirect("offer")).toBe(true);
  expect(receiver.isBusy()).toBe(false);
});

test.each([{ direct: false }, { file_count: 2 }, { file_size: 0 }])(
  "%o needs a regular download",
  async (fields) => {
    const { receive } = await setUp();
    expect(await receive(accepted(fields))).toBe(false);
  },
);

test("if the channel breaks, the relay continues at the same offset", async () => {
  const { api, disk, receive, routes } = await setUp({ channel: "he" });
  await receive();
  expect(api.fetchContent.mock.calls.map(([, offset]) => offset)).toEqual([2]);
  expect(disk.saved).toBe("hello");
  expect(routes.isDirect("offer")).toBe(false);
});

test("after a reload, a partial file is resumed", async () => {
  const { disk, pushState, readChannel } = await setUp({ partial: "hel" });
  await pushState([accepted()]);
  expect(readChannel.mock.calls.map(([position]) => position)).toEqual([3]);
  expect(disk.saved).toBe("hello");
});

test("a file that does not match the signed hash is fetched twice, and never saved", async () => {
  const { disk, onError, readChannel, receive } = await setUp({ channel: "HELLO" });
  await receive(accepted({ file_hash: "HELLO" }));
  expect(readChannel).toHaveBeenCalledTimes(2);
  expect(disk).toEqual({ partial: undefined, saved: undefined });
  expect(onError).toHaveBeenCalledOnce();
});

test("bytes beyond the accepted size are not written", async () => {
  const { commands, onError, receive } = await setUp({ channel: "hello, and more" });
  await receive();
  expect(commands.append).not.toHaveBeenCalled();
  expect(onError).toHaveBeenCalledOnce();
});

test("a complete file is not saved before its hash has arrived", async () => {
  const { disk, pushTransfer, receive } = await setUp();
  await receive(accepted({ hash_signature: null }));
  expect(disk).toEqual({ partial: "hello", saved: undefined });
  await pushTransfer(accepted());
  expect(disk.saved).toBe("hello");
});

test("canceling removes the partial file, but leaving the room keeps it", async () => {
  const canceled = await setUp({ channel: "he", relay: "he" });
  await canceled.receive();
  await canceled.pushTransfer(accepted({ status: "cancelled" }));
  await advance(1000);
  expect(canceled.disk.partial).toBeUndefined();

  const left = await setUp({ channel: "he", relay: "he" });
  await left.receive();
  await left.client.leave();
  await advance(1000);
  expect(left.disk.partial).toBe("he");
});

test("if the browser's storage is full, the file becomes a regular download", async () => {
  const { api, commands, onError, receive } = await setUp();
  commands.append.mockImplementation(() => {
    throw new DOMException("", "QuotaExceededError");
  });
  await receive();
  expect(api.download).toHaveBeenCalledOnce();
  expect(onError).not.toHaveBeenCalled();
});

test("only a signed description from the sender reaches the channel", async () => {
  const { push, readChannel, receive } = await setUp();
  const onAnswer = vi.fn();
  readChannel.mockImplementationOnce(async function* (_position, _size, exchange) {
    onAnswer(await exchange("our offer"));
    yield encode("hello");
  });
  await receive();
  const signal = (from: string, sdp: string, signature = sign(["sdp", "offer", sdp])) =>
    push({ type: "SIGNAL", transfer_id: "offer", from, sdp, signature });
  await signal("peer", "forged", "wrong");
  await signal("third", "from someone else");
  await signal("peer", "genuine");
  expect(onAnswer).toHaveBeenCalledExactlyOnceWith("genuine");
});
