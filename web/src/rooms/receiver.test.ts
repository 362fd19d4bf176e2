import { describe, expect, test, vi } from "vitest";
import { CODE, advance, setUpClient, sign, transfer, useFakeEnvironment } from "./fixtures";
import { createReceiver } from "./receiver";

useFakeEnvironment();

async function setUp({ isDirect = false } = {}) {
  const fixture = setUpClient();
  const receiver = createReceiver({ client: fixture.client, receiveDirectly: vi.fn(async () => isDirect) });
  await fixture.client.join(CODE);
  await fixture.pushState([transfer()]);
  return { ...fixture, receiver };
}

describe("inspecting", () => {
  test("an offer is not signed if the server has changed its name or size", async () => {
    const { receiver } = await setUp();
    const offer = transfer({ signature: sign(["offer", "offer", "a.txt", 5, 65_536, false]) });
    expect((await receiver.inspect(offer)).isSigned).toBe(true);
    expect((await receiver.inspect({ ...offer, filename: "a.exe" })).isSigned).toBe(false);
    expect((await receiver.inspect({ ...offer, file_size: 6 })).isSigned).toBe(false);
  });

  test("the signature covers the list of files", async () => {
    const { api, receiver } = await setUp();
    const signature = sign(["offer", "offer", "a.txt", 5, 65_536, false, "x", 5, 1, false]);
    const offer = transfer({ file_count: 1, signature });
    const files = [{ path: "x", size: 5, modified_ms: 1 }];
    api.listFiles.mockResolvedValueOnce(files).mockResolvedValueOnce([{ ...files[0]!, executable: true }]);
    expect(await receiver.inspect(offer)).toEqual({ files, isSigned: true });
    expect((await receiver.inspect(offer)).isSigned).toBe(false);
  });
});

describe("accepting", () => {
  test.each([
    [false, 1],
    [true, 0],
  ])("the acceptance is signed (direct: %s, downloads: %i)", async (isDirect, downloads) => {
    const { api, receiver } = await setUp({ isDirect });
    await receiver.accept(transfer());
    const body = { sealed: false, signature: sign(["accept", "offer", false]) };
    expect(api.accept).toHaveBeenCalledExactlyOnceWith(expect.anything(), "offer", body);
    expect(api.download).toHaveBeenCalledTimes(downloads);
  });

  test.each([
    ["active", 1],
    ["completed", 0],
    ["cancelled", 0],
  ] as const)(
    "after a server restart, a transfer that was %s is accepted %i more times",
    async (status, times) => {
      const { api, disconnect, pushState, pushTransfer } = await setUp();
      const own = transfer({ transfer_id: "copy", receiver_id: "self", accepted: true, status: "active" });
      await pushTransfer(own);
      await pushTransfer({ ...own, status });
      disconnect();
      await advance(500);
      await pushState();
      await pushTransfer(transfer());
      expect(api.accept).toHaveBeenCalledTimes(times);
    },
  );
});
