// The address that the app hands out when it is opened at 127.0.0.1.

import { expect } from "@playwright/test";
import { expectAccessible } from "./assertions.mjs";
import { test } from "./fixtures.mjs";
import { button } from "./locators.mjs";
import { offer } from "./rooms.mjs";

for (const [address, isLocal, outcome] of [
  ["127.0.0.1", true, "come with a warning"],
  ["0.0.0.0", false, "use the network address"],
]) {
  test.describe(`on a server at ${address}`, () => {
    test.use({ serverAddress: address, serverArgs: ["--insecure-http"] });

    test(`links ${outcome}`, async ({ server, openAs }) => {
      const { host, port } = new URL(server.url);
      const local = `http://127.0.0.1:${port}`;
      expect(server.url === local).toBe(isLocal);
      const page = await openAs(await server.addUser("anna", "owner"), local);
      async function expectAddress(path) {
        await page.waitForFunction(
          (url) =>
            [...document.querySelectorAll("body, input")].some((e) => (e.value ?? e.innerText).includes(url)),
          host + path,
        );
        await expect(page.getByText("only works on this computer")).toBeVisible({ visible: isLocal });
        await expectAccessible(page);
      }

      await button(page, "Share").click();
      await page.getByRole("switch").click();
      await button(page, "Share everything").click();
      await expectAddress("/s/");
      await page.goto(`${local}/phone`);
      await button(page, "Show a code").click();
      await expectAddress("/#user=anna");
      await page.goto(`${local}/rooms`);
      await offer(page, { name: "Note.txt", mimeType: "text/plain", buffer: Buffer.from("hello") });
      await expectAddress("/rooms/");
    });
  });
}

for (const [url, isPrivate] of [
  ["http://192.168.1.20:4918", true],
  ["http://drive.example.com", false],
]) {
  test.describe(`with the public URL ${url}`, () => {
    test.use({ serverArgs: ["--public-url", url] });

    test(`a link ${isPrivate ? "says" : "does not say"} that it only works on this network`, async ({
      server,
      openAs,
    }) => {
      const page = await openAs(server.admin);
      await button(page, "Share").click();
      await page.getByRole("switch").click();
      await button(page, "Share everything").click();
      await expect(page.getByRole("switch").first()).toBeChecked();
      await expect(page.getByText("only works on this network")).toBeVisible({ visible: isPrivate });
    });
  });
}
