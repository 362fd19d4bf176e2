// A drive with sample files, and the steps to reach each page of the app. Tests check these pages, and
// `pictures.mjs` takes screenshots of them.

import { uploadWithShortcut } from "./browser.mjs";
import { button, link } from "./locators.mjs";
import { pdf } from "./pdf.mjs";
import { offer } from "./rooms.mjs";

const day = 86_400;

/** Names, sizes in KB, and ages in days. */
const documents = [
  ["Budget.xlsx", 84, 0.1],
  ["Building permit.pdf", 940, 27],
  ["Call with the electrician.m4a", 620, 16],
  ["Kitchen plan v3.pdf", 210, 1],
  ["Measurements.csv", 14, 14],
  ["Offer Lindqvist.docx", 212, 7],
  ["Tile samples.zip", 610, 23],
  ["Invoices/2026-11 Tiles.pdf", 48, 30],
  ["Invoices/2026-12 Electrician.pdf", 52, 13],
  ["Old plan.pdf", 190, 40],
  ["Paint colours.xlsx", 22, 35],
  ["Offer Berg.docx", 160, 33],
];

/** The ages of the site photos in days: one long day, and several short ones. */
const photoAges = [9, 9, 9, 9, 9, 9, 9, 9, 9, 5, 5, 4, 2, 2];

/** Colors for the sky, hills and ground. */
const scenes = [
  ["#cfe6d3", "#86b894", "#1c4236"],
  ["#f3d9b1", "#d18f5c", "#7a3b2e"],
  ["#bfd7ea", "#6a94b8", "#27425e"],
  ["#e9d5ea", "#a878ad", "#4f2f5c"],
  ["#fbe3c0", "#c9a24a", "#5c4a1c"],
  ["#d5e8e4", "#5fa39a", "#1d4a46"],
];

/** Paints a landscape in a page, and returns it as a JPEG. */
export async function photo(page, number) {
  const address = await page.evaluate(
    ([[sky, hill, ground], number]) => {
      const canvas = document.createElement("canvas");
      [canvas.width, canvas.height] = [number % 4 === 2 ? 540 : 1200, 800];
      const context2d = canvas.getContext("2d");
      context2d.scale(4, 4);
      const paint = (colour, path) => ((context2d.fillStyle = colour), context2d.fill(new Path2D(path)));
      paint(sky, "M0 0h300v200H0z");
      paint("#fffdf2", `M${40 + ((number * 67) % 200)} 35a20 20 0 1 0 .1 0z`);
      paint(hill, `M0 150Q75 ${70 + ((number * 23) % 60)} 150 140T300 120V200H0z`);
      paint(ground, "M0 175Q100 140 190 170T300 160V200H0z");
      return canvas.toDataURL("image/jpeg");
    },
    [scenes[number % scenes.length], number],
  );
  return Buffer.from(address.split(",")[1], "base64");
}

/** Populates a new server. Returns Anna, who is an admin and owns `home`, Ben, and the URL of a share link. */
export async function seedDrive(server, open) {
  const [anna, ben] = [await server.addUser("anna", "owner"), await server.addUser("ben")];
  await server.send("PATCH", "/api/users/anna", { body: { server_role: "admin" } });
  const post = async (path, body) => (await server.send("POST", `/api/${path}`, { by: anna, body })).json();
  const put = (path, body, age, by = anna) => {
    const headers = { "X-OC-Mtime": String(Math.round(Date.now() / 1000 - age * day)) };
    return server.send("PUT", `/dav/home/Renovation/${encodeURI(path)}`, { body, headers, by });
  };
  const folders = ["Invoices", "Plans", "Site photos"];
  await server.change(
    folders.map((name) => ({ op: "mkdir", path: `Renovation/${name}`, parents: true })),
    anna,
  );
  for (const name of ["Our photos", "Rowing club"]) await post("projects", { name });
  for (const [name, kilobytes, age] of documents) await put(name, Buffer.alloc(kilobytes * 1000, name), age);
  await put("Plans/Ground floor.pdf", pdf(["Kitchen and hall", "Living room"]), 22);
  const studio = await open("about:blank");
  for (let number = 1; number <= 14; number++) {
    await put(`Site photos/IMG_${2040 + number}.jpg`, await photo(studio, number), photoAges[number - 1]);
  }
  await put("Front door.jpg", await photo(studio, 0), 8);
  await studio.close();
  await put("Notes.md", "# Kitchen\n\n- Order the tiles\n", 3);
  await put("Notes.md", "# Kitchen\n\n- Order the tiles\n- Call the electrician\n", 0, ben);
  const deleted = documents.slice(-3).map(([name]) => ({ op: "delete", path: `Renovation/${name}` }));
  await server.change(deleted, ben);
  await post("devices", { name: "Anna's laptop" });
  const budget = await server.send("GET", "/api/projects/home/files/Renovation/Budget.xlsx?meta");
  await server.send("PUT", `/api/projects/home/stars/${(await budget.json()).id}`, { by: anna });
  const share = await post("projects/home/shares", { path: "Renovation/Site photos" });
  return { anna, ben, link: new URL(share.link, server.url).href };
}

/** Completes the first run, during which admins see only the password form. */
export async function chooseFirstPassword(server) {
  const password = "the admin's password";
  // The server closes connections that used the old password, so send this request first and without
  // keep-alive.
  await server.send("PUT", "/api/me/password", { body: { password }, headers: { Connection: "close" } });
  server.admin.password = password;
}

/** Navigates within the app, as clicking a link would. */
export function visit(page, address) {
  return page.evaluate((address) => {
    history.pushState(null, "", address);
    dispatchEvent(new PopStateEvent("popstate"));
  }, address);
}

const folder = "/p/home/Renovation";
const text = (page, words) => page.getByText(words).filter({ visible: true }).first();

/** Opens a file's menu, and optionally chooses a command. */
async function command(page, name) {
  await button(page, "More for Site photos").click();
  if (name) await page.getByRole("menuitem", { name }).click();
}

async function showDetails(page) {
  await page.getByRole("row", { name: "Notes.md" }).click({ position: { x: 250, y: 4 } });
  await page.keyboard.press("i");
}

async function addAgain(page) {
  await link(page, "Notes.md").waitFor();
  const file = (name) => ({ name, mimeType: "text/plain", buffer: Buffer.from("newer") });
  await uploadWithShortcut(page, ["Budget.xlsx", "Measurements.csv"].map(file));
}

async function endRoom(page) {
  await button(page, "Close room").click();
  await button(page.getByRole("dialog"), "Close room").click();
  await button(page, "Join room").waitFor();
}

/** For each page: its starting URL, the steps from there, the expected content, and how to close it. */
export const pages = {
  files: { at: folder, shows: (page) => link(page, "Notes.md") },
  details: {
    at: folder,
    act: showDetails,
    shows: (page) => text(page, "Versions"),
    end: (page) => page.keyboard.press("i"),
  },
  menu: { at: folder, act: command, shows: (page) => page.getByRole("menu") },
  move: { at: folder, act: (page) => command(page, "Move to"), shows: (page) => button(page, "Plans") },
  share: { at: folder, act: (page) => command(page, "Share"), shows: (page) => button(page, "Copy link") },
  "share-folder": {
    at: folder,
    act: async (page) => {
      await command(page, "Share");
      await button(page, "Share this folder with a person").click();
    },
    shows: (page) => text(page, "become its own project"),
  },
  project: { at: "/projects/home", shows: (page) => button(page, "ben: Editor") },
  send: {
    at: folder,
    act: async (page) => {
      await button(page, "More for Budget.xlsx").click();
      await page.getByRole("menuitem", { name: "Send" }).click();
      await button(page, "Add link").click();
    },
    shows: (page) => button(page, "Copy link"),
  },
  keys: {
    at: folder,
    act: (page) => page.keyboard.press("?"),
    shows: (page) => text(page, "Jump to a name"),
  },
  search: {
    at: folder,
    act: async (page) => (await page.keyboard.press("/"), page.getByRole("combobox").first().fill("plan")),
    shows: (page) => page.getByRole("option").first(),
    end: (page) => page.getByRole("dialog").evaluate((dialog) => dialog.close()),
  },
  "look-back": {
    at: folder,
    act: (page) => button(page, "History").click(),
    shows: (page) => text(page, /Deleted since|Same as now/),
  },
  photos: { at: `${folder}/Site photos?view=wall`, shows: (page) => page.locator(".tile img").first() },
  "all-photos": { at: "/photos", shows: (page) => page.locator(".tile img").first() },
  viewer: {
    at: `${folder}/Site photos?open=IMG_2045.jpg`,
    shows: (page) => page.locator(".viewer img").first(),
  },
  empty: { at: "/p/Rowing club", shows: (page) => text(page, "Nothing here yet") },
  results: { at: "/search?q=plan", shows: (page) => link(page, "Plans") },
  recent: { at: "/recent", shows: (page) => link(page, "Notes.md") },
  starred: { at: "/starred", shows: (page) => link(page, "Budget.xlsx") },
  links: { at: "/links", shows: (page) => button(page, "Change: Site photos") },
  deleted: { at: "/deleted", shows: (page) => text(page, "3 files deleted by ben") },
  undo: {
    at: "/deleted",
    act: (page) => button(page, "Undo changes").click(),
    shows: (page) => page.getByRole("combobox", { name: "User" }),
  },
  devices: { at: "/devices", shows: (page) => page.getByRole("link", { name: "Anna's laptop" }) },
  device: {
    at: "/devices",
    act: (page) => page.getByRole("link", { name: "Anna's laptop" }).click(),
    shows: (page) => page.getByRole("heading", { level: 1, name: "Anna's laptop" }),
  },
  rooms: { at: "/rooms", shows: (page) => button(page, "Join room") },
  room: {
    at: "/rooms",
    act: (page) =>
      offer(page, { name: "Rowing final.mp4", mimeType: "video/mp4", buffer: Buffer.alloc(2e6) }),
    shows: (page) => button(page, "Leave it as a link"),
    end: endRoom,
  },
  settings: { at: "/settings", shows: (page) => text(page, "Language") },
  server: { at: "/server", shows: (page) => button(page, "Actions for ben") },
  health: { at: "/server/health", shows: (page) => text(page, "The last 24 hours") },
  // This must be last, because its panel stays open for a while.
  conflict: {
    at: folder,
    act: addAgain,
    shows: (page) => button(page, "Replace all"),
    end: (page) => button(page, "Skip all").click(),
  },
};

/** Chooses files with a guest's *Add files* button. */
export async function addAsGuest(page, files) {
  const chooser = page.waitForEvent("filechooser");
  await button(page, "Add files").click();
  await (await chooser).setFiles(files);
}

const sample = (name, size) => ({ name, mimeType: "application/octet-stream", buffer: Buffer.alloc(size) });
const photos = { path: "Renovation/Site photos" };
const inbox = { path: "Renovation/Invoices", kind: "upload", upload_bytes: 1e6 };

/** For each page that guests see: its share link, invitation or URL, the steps, and the expected content. */
export const guestPages = {
  link: { share: photos, shows: (page) => page.locator(".tile img") },
  "link-viewer": {
    share: photos,
    act: (page) => page.getByRole("option", { name: "IMG_2050.jpg" }).click(),
    shows: (page) => page.locator(".image-view img"),
  },
  "link-list": { share: { path: "Renovation", kind: "both" }, shows: (page) => link(page, "Budget.xlsx") },
  "link-photo": {
    share: { path: "Renovation/Front door.jpg" },
    shows: (page) => page.locator(".image-view img"),
  },
  "link-pdf": {
    share: { path: "Renovation/Plans/Ground floor.pdf" },
    shows: (page) => text(page, "Kitchen and hall"),
  },
  "link-file": { share: { path: "Renovation/Tile samples.zip" }, shows: (page) => page.locator(".card") },
  "link-once": {
    share: { path: "Renovation/Budget.xlsx", downloads: 1 },
    shows: (page) => link(page, "Download"),
  },
  "link-upload": { share: inbox, shows: (page) => button(page, "Add files") },
  "link-uploaded": {
    share: inbox,
    act: (page) =>
      addAsGuest(page, [sample("Paint.docx", 48e3), sample("Tour.mov", 2e6), sample("Sink.docx", 92e3)]),
    shows: (page) => text(page, "2 files arrived, 1 did not"),
  },
  "link-password": { share: { ...photos, password: "open sesame" }, shows: (page) => button(page, "Open") },
  "link-gone": { at: "/s/expired", shows: (page) => text(page, "This link does not work") },
  invitation: {
    invite: { role: "editor" },
    act: (page) => page.getByLabel("Your name").fill("Oma Erna"),
    shows: (page) => button(page, "Sign up and join"),
  },
  "invitation-gone": { at: "/invite/used", shows: (page) => text(page, "This invitation does not work") },
};

/** Shows one of `guestPages` while the callback runs. `by` creates its link, which is removed afterwards. */
export async function withGuestPage(page, server, by, { share, invite, at, act, shows }, look) {
  const collection = `/api/projects/home/${share ? "shares" : "invites"}`;
  const body = { ...(share ?? invite), expires: new Date(Date.now() + 7 * day * 1000) };
  const created = at ? undefined : await (await server.send("POST", collection, { by, body })).json();
  await page.goto(new URL(at ?? created.link, server.url).href);
  await act?.(page);
  await shows(page).first().waitFor();
  await look();
  if (created) await server.send("DELETE", `${collection}/${created.id}`, { by });
}

/** Shows one of `pages` while the callback runs. */
export async function withPage(page, { at, act, shows, end }, look) {
  await visit(page, at);
  await act?.(page);
  await shows(page).first().waitFor();
  await look();
  await (end ? end(page) : page.keyboard.press("Escape"));
  await page.getByRole("dialog").waitFor({ state: "detached" });
}
