import { blake3 } from "@noble/hashes/blake3.js";
import { bytesToHex } from "@noble/hashes/utils.js";
import { describe, expect, test, vi } from "vitest";
import { CODE, advance, inRoot, setUpClient, sign, transfer, useFakeEnvironment } from "./fixtures";
import type { Transfer } from "./messages";
import { createSender } from "./sender";

useFakeEnvironment();

const CHUNK = 65_536;
const BYTES = Uint8Array.from({ length: 8 * CHUNK }, (_, index) => index % 251);

function source(name = "a.bin") {
  return { files: [new File([BYTES], name, { lastModified: 1 })], entries: [], handles: [] };
}

function setUp() {
  const fixture = setUpClient();
  const onError = vi.fn();
  const hasParcel = vi.fn(() => false);
  const sender = inRoot(() => createSender({ client: fixture.client, hasParcel, onError }));
  return { ...fixture, sender, hasParcel, onError };
}

/** Joins a room, and offers one file. */
async function setUpOffer(receiver?: string) {
  const fixture = setUp();
  await fixture.client.join(CODE);
  await fixture.pushState();
  fixture.sender.offerFiles(source(), receiver);
  await advance();
  const body = fixture.api.offer.mock.calls[0]![1];
  const id = body.transfer_id!;
  const pending = transfer({
    transfer_id: id,
    offer_id: id,
    sender_id: "self",
    filename: "a.bin",
    file_size: BYTES.length,
  });
  await fixture.pushTransfer(pending);
  fixture.api.offer.mockClear();
  const accepted = (fields: Partial<Transfer> = {}): Transfer => ({
    ...pending,
    transfer_id: "copy",
    receiver_id: "peer",
    status: "active",
    accepted: true,
    accept_signature: sign(["accept", id, false]),
    ...fields,
  });
  const requestPart = (first_chunk: number, chunks = 1) =>
    fixture.push({ type: "FILE_SHARE_REQUEST", transfer_id: "copy", first_chunk, chunks });
  const sentChunks = () => fixture.api.uploadPart.mock.calls.map(([, part]) => part.first_chunk);
  return { ...fixture, id, body, pending, accepted, requestPart, sentChunks };
}

describe("offers", () => {
  test("an offer is signed over its ID, name and size", async () => {
    const { id, body } = await setUpOffer("peer");
    const signature = sign(["offer", id, "a.bin", BYTES.length, CHUNK, false]);
    expect(body).toMatchObject({
      filename: "a.bin",
      file_size: BYTES.length,
      receiver_id: "peer",
      signature,
    });
  });

  test("two quick selections create one room, and are offered in order", async () => {
    const { api, sender, sockets } = setUp();
    sender.offerFiles(source("first"));
    sender.offerFiles(source("second"));
    expect(sender.isPreparing()).toBe(true);
    await advance();
    expect(sockets).toHaveLength(1);
    expect(api.offer.mock.calls.map(([, body]) => body.filename)).toEqual(["first", "second"]);
    expect(sender.isPreparing()).toBe(false);
  });

  test("after a reload, selecting the same file resumes its offer and serves the waiting request", async () => {
    const { id, pending, accepted } = await setUpOffer();
    const { api, client, sender, push, pushState } = setUp();
    await client.join(CODE);
    await pushState([pending, accepted()]);
    await push({ type: "FILE_SHARE_REQUEST", transfer_id: "copy", first_chunk: 3, chunks: 1 });
    expect(api.uploadPart).not.toHaveBeenCalled();
    sender.offerFiles(source());
    await advance();
    expect(api.offer.mock.calls.map(([, body]) => body.transfer_id)).toEqual([id]);
    expect(api.uploadPart).toHaveBeenCalledOnce();
  });

  test("after a server restart, an offer is posted again once its receiver is back", async () => {
    const { api, body, disconnect, pushState } = await setUpOffer("peer");
    disconnect();
    await advance(500);
    await pushState([], ["self"]);
    expect(api.offer).not.toHaveBeenCalled();
    await pushState([], ["self", "peer"]);
    await pushState([], ["self", "peer"]);
    expect(api.offer).toHaveBeenCalledExactlyOnceWith(expect.anything(), body);
  });

  test("a withdrawn offer is not posted again", async () => {
    const { api, pending, disconnect, pushState, pushTransfer } = await setUpOffer();
    await pushTransfer({ ...pending, status: "cancelled" });
    disconnect();
    await advance(500);
    await pushState();
    expect(api.offer).not.toHaveBeenCalled();
  });

  test("a timed-out transfer is revived only if it had started", async () => {
    const { api, accepted, pushTransfer } = await setUpOffer();
    const timedOut = accepted({ status: "cancelled", timed_out: true, error_code: "no-activity" });
    await pushTransfer(timedOut);
    expect(api.offer).not.toHaveBeenCalled();
    await pushTransfer({ ...timedOut, bytes_transferred: 1 });
    expect(api.offer).toHaveBeenCalledOnce();
  });

  test("a receiver who can verify the file gets only the signature of its hash", async () => {
    const { api, id, accepted, pushTransfer } = await setUpOffer();
    const posted = new Promise((resolve) =>
      api.offer.mockImplementation(async (_, body) => (resolve(body), transfer())),
    );
    await pushTransfer(accepted({ verifies: true }));
    expect(await posted).toEqual({
      transfer_id: id,
      hash_signature: sign(["hash", id, bytesToHex(blake3(BYTES))]),
    });
  });

  test("the tab is needed until a receiver has the file, unless a parcel is waiting", async () => {
    const { sender, accepted, hasParcel, pushTransfer } = await setUpOffer();
    expect(sender.isNeeded()).toBe(true);
    hasParcel.mockReturnValue(true);
    expect(sender.isNeeded()).toBe(false);
    await pushTransfer(accepted());
    expect(sender.isNeeded()).toBe(true);
    hasParcel.mockReturnValue(false);
    await pushTransfer(accepted({ status: "completed" }));
    expect(sender.isNeeded()).toBe(false);
  });

  test("leaving the room drops its offers", async () => {
    const { client, sender, id } = await setUpOffer();
    await client.leave();
    expect(sender.offeredContent(id)).toBeUndefined();
  });
});

describe("parts", () => {
  test("a part contains exactly the requested chunks", async () => {
    const { api, accepted, pushTransfer, requestPart } = await setUpOffer();
    await pushTransfer(accepted());
    await requestPart(2, 3);
    const sent = new Uint8Array(await api.uploadPart.mock.calls[0]![2].arrayBuffer());
    expect(blake3(sent)).toEqual(blake3(BYTES.subarray(2 * CHUNK, 5 * CHUNK)));
  });

  test.each([null, "forged"])(
    "nothing is sent if the receiver's signature is %s",
    async (accept_signature) => {
      const { api, accepted, onError, pushTransfer, requestPart } = await setUpOffer();
      await pushTransfer(accepted({ accept_signature }));
      await requestPart(0);
      expect(api.uploadPart).not.toHaveBeenCalled();
      expect(api.report).toHaveBeenCalledWith(expect.anything(), "copy", { error: expect.any(String) });
      expect(onError).toHaveBeenCalledOnce();
    },
  );

  test("four parts are sent at a time, and a repeated request is not sent twice", async () => {
    const { api, accepted, pushTransfer, requestPart, sentChunks } = await setUpOffer();
    const finish: ((status: number) => void)[] = [];
    api.uploadPart.mockImplementation(() => new Promise((resolve) => finish.push(resolve)));
    await pushTransfer(accepted());
    for (const chunk of [0, 0, 1, 2, 3, 4, 5]) await requestPart(chunk);
    expect(sentChunks()).toEqual([0, 1, 2, 3]);
    finish[0]!(204);
    await advance();
    expect(sentChunks()).toEqual([0, 1, 2, 3, 4]);
  });

  test.each([
    [503, 5],
    [429, 5],
    [409, 1],
  ])("status %i leads to %i attempts", async (status, attempts) => {
    const { api, accepted, pushTransfer, requestPart } = await setUpOffer();
    api.uploadPart.mockResolvedValue(status);
    await pushTransfer(accepted());
    await requestPart(0);
    await advance(60_000);
    expect(api.uploadPart).toHaveBeenCalledTimes(attempts);
  });

  test("a completed transfer is still served, and a canceled one is not", async () => {
    const { accepted, pushTransfer, requestPart, sentChunks } = await setUpOffer();
    await pushTransfer(accepted({ status: "completed" }));
    await requestPart(0);
    await pushTransfer(accepted({ status: "cancelled" }));
    await requestPart(1);
    expect(sentChunks()).toEqual([0]);
  });

  test("an unreadable file fails the offer", async () => {
    const { api, id, sender, accepted, onError, pushTransfer, requestPart } = await setUpOffer();
    api.uploadPart.mockRejectedValue(new Error("unreadable"));
    await pushTransfer(accepted());
    await requestPart(0);
    expect(sender.offeredContent(id)).toBeUndefined();
    expect(api.report).toHaveBeenCalledWith(expect.anything(), id, { error: expect.any(String) });
    expect(onError).toHaveBeenCalledOnce();
  });
});
