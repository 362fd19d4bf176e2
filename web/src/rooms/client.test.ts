import { describe, expect, test } from "vitest";
import { CODE, advance, memoryStorage, problem, setUpClient, transfer, useFakeEnvironment } from "./fixtures";

useFakeEnvironment();

describe("joining", () => {
  test("the connection counts as open once the room state has arrived", async () => {
    const { client, pushState } = setUpClient();
    await client.join(CODE);
    expect(client.connection()).toBe("connecting");
    await pushState([transfer()]);
    expect(client.connection()).toBe("open");
    expect(client.participant("peer")?.online).toBe(true);
    expect(client.isCreator(client.room()!)).toBe(false);
  });

  test("a wrong code opens no socket", async () => {
    const { api, client, sockets } = setUpClient();
    api.join.mockRejectedValue(problem(403));
    await expect(client.join(CODE)).rejects.toMatchObject({ status: 403 });
    expect(client.room()).toBeUndefined();
    expect(sockets).toEqual([]);
  });

  test("guests are named after their device until they choose a name", async () => {
    const { api, client } = setUpClient({ isLoggedIn: false });
    await client.join(CODE);
    await client.rename("Ann");
    expect(api.join.mock.calls).toEqual([
      [CODE, { proof: "proof of 4827", name: "iPhone" }, undefined],
      [CODE, { proof: "proof of 4827", name: "Ann" }, "token"],
    ]);
  });

  test("creating a room tries five codes if their numbers are taken", async () => {
    const { api, client } = setUpClient();
    api.create.mockRejectedValue(problem(409));
    await expect(client.create()).rejects.toMatchObject({ status: 409 });
    expect(api.create).toHaveBeenCalledTimes(5);
  });

  test("the creator is still the creator after a reload", async () => {
    const tabStorage = memoryStorage();
    const before = setUpClient({ tabStorage }).client;
    await before.create();
    const after = setUpClient({ tabStorage }).client;
    await after.join(before.room()!.code);
    expect(after.isCreator(after.room()!)).toBe(true);
  });

  test("a transfer message updates that transfer, or adds it", async () => {
    const { client, pushState, pushTransfer } = setUpClient();
    await client.join(CODE);
    await pushState([transfer()]);
    await pushTransfer(transfer({ transfer_id: "second" }));
    await pushTransfer(transfer({ status: "active" }));
    expect(client.state.transfers.map(({ status }) => status)).toEqual(["active", "pending"]);
  });
});

describe("leaving", () => {
  test("leaving closes the socket, and ignores its late messages", async () => {
    const { api, client, sockets, pushState } = setUpClient();
    await client.join(CODE);
    await client.leave();
    await pushState([transfer()]);
    expect(sockets[0]!.close).toHaveBeenCalled();
    expect(client.state.transfers).toHaveLength(0);
    expect(api.close).not.toHaveBeenCalled();
  });

  test("the creator can close the room for everyone", async () => {
    const { api, client } = setUpClient();
    await client.create();
    const room = client.room()!;
    await client.leave({ close: true });
    expect(api.close).toHaveBeenCalledExactlyOnceWith(room);
    expect(client.isCreator(room)).toBe(false);
  });

  test("leaving cancels a reconnect", async () => {
    const { api, client, disconnect } = setUpClient();
    await client.join(CODE);
    disconnect();
    await client.leave();
    await advance(60_000);
    expect(api.join).toHaveBeenCalledTimes(1);
  });
});

describe("reconnecting", () => {
  test("the client keeps trying for as long as the server is unreachable", async () => {
    const { api, client, sockets } = setUpClient();
    await client.join(CODE);
    for (let count = 0; count < 20; count++) api.join.mockRejectedValueOnce(problem(0));
    client.handleOffline();
    await advance(60_000);
    expect(client.connection()).toBe("lost");
    expect(sockets).toHaveLength(1);
    await advance(60_000);
    expect(sockets).toHaveLength(2);
  });

  test("the creator reopens the room after a server restart", async () => {
    const { api, client, disconnect } = setUpClient();
    await client.create();
    api.create.mockClear();
    disconnect();
    await advance(500);
    expect(api.create).toHaveBeenCalledExactlyOnceWith(client.room()!.code, client.room()!.proof);
  });

  test("a report that is retried after leaving still goes to its own room", async () => {
    const { api, client } = setUpClient();
    await client.join(CODE);
    const room = client.room();
    api.report.mockRejectedValueOnce(problem(503));
    const reported = client.postReport("offer", { error: "failed" });
    client.leave();
    await advance(60_000);
    await reported;
    expect(api.report.mock.calls.map(([target]) => target)).toEqual([room, room]);
  });

  test("the creator does not reopen a room that the server has closed", async () => {
    const { api, client, disconnect } = setUpClient();
    await client.create();
    api.create.mockClear();
    api.join.mockRejectedValue(problem(404));
    disconnect(1000);
    await advance(500);
    expect(api.create).not.toHaveBeenCalled();
    expect(client.connection()).toBe("closed");
  });

  test("other participants give up after the room was missing six times", async () => {
    const { api, client, disconnect } = setUpClient();
    await client.join(CODE);
    api.join.mockClear().mockRejectedValue(problem(404));
    disconnect();
    await advance(60_000);
    expect(api.join).toHaveBeenCalledTimes(6);
    expect(client.connection()).toBe("closed");
  });
});
