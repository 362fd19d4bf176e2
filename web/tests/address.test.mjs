// The address that the app hands out when it is opened at 127.0.0.1.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { assertAccessible, logIn, startBrowser } from "./browser.mjs";
import { button, offer } from "./rooms.mjs";
import { startServerAt } from "./server.mjs";

let browser;
before(async () => (browser = await startBrowser()));
after(() => browser?.close());

for (const [address, isLocal, outcome] of [
  ["127.0.0.1", true, "come with a warning"],
  ["0.0.0.0", false, "use the network address"],
]) {
  test(`on a server at ${address}, links ${outcome}`, async (t) => {
    const server = await startServerAt({ address, enter: [] }, "--insecure-http");
    t.after(() => browser.closePages().then(server.stop));
    const { host, port } = new URL(server.url);
    const local = `http://127.0.0.1:${port}`;
    assert.equal(server.url === local, isLocal);
    const page = await browser.open(local);
    await logIn(page, await server.addUser("anna", "owner"));
    async function assertAddress(path) {
      await page.waitForFunction(
        (url) =>
          [...document.querySelectorAll("body, input")].some((e) => (e.value ?? e.innerText).includes(url)),
        host + path,
      );
      assert.equal(await page.getByText("only works on this computer").isVisible(), isLocal);
      await assertAccessible(page);
    }

    await button(page, "Share").click();
    await page.getByRole("switch").click();
    await assertAddress("/s/");
    await page.goto(`${local}/phone`);
    await button(page, "Show a code").click();
    await assertAddress("/#user=anna");
    await page.goto(`${local}/rooms`);
    await offer(page, { name: "Note.txt", mimeType: "text/plain", buffer: Buffer.from("hello") });
    await assertAddress("/rooms/");
  });
}
