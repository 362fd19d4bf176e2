// A bare data channel used the way PairDrop uses it, since PairDrop is in no package registry. This is not
// its code. The sender reads 64,000 bytes at a time, and waits for an acknowledgment after each megabyte. The
// receiver buffers everything in memory and saves it at the end. Modeled on FileChunker and FileDigester in
// PairDrop's `network.js`.

/** Runs in the browser. Returns the session description of this end. */
async function describe(offer) {
  window.connection = new RTCPeerConnection();
  window.channel = connection.createDataChannel("file", { negotiated: true, id: 0 });
  channel.binaryType = "arraybuffer";
  window.isOpen = new Promise((resolve) => (channel.onopen = resolve));
  const gathered = new Promise(
    (resolve) => (connection.onicecandidate = (one) => one.candidate ?? resolve()),
  );
  if (offer) await connection.setRemoteDescription(offer);
  await connection.setLocalDescription();
  await gathered;
  return connection.localDescription.toJSON();
}

function receive() {
  const kept = [];
  channel.onmessage = ({ data }) => {
    if (typeof data !== "string") return kept.push(data);
    if (data === "more?") return channel.send("yes");
    Object.assign(document.createElement("a"), {
      href: URL.createObjectURL(new Blob(kept)),
      download: "x",
    }).click();
  };
}

async function send() {
  const [file] = document.querySelector("input").files;
  for (let count = 0; count * 64_000 < file.size;) {
    channel.send(await file.slice(count * 64_000, ++count * 64_000).arrayBuffer());
    if (count % 16 > 0) continue;
    channel.send("more?");
    await new Promise((resolve) => (channel.onmessage = resolve));
  }
  channel.send("end");
}

/**
 * Opens the channel, which is not timed. Returns the receiving page and a function that starts the transfer.
 */
export async function connectBare(browsers, path) {
  const [sender, page] = await Promise.all(browsers.map((one) => one.open("about:blank")));
  await sender.setContent("<input type=file>");
  await sender.locator("input").setInputFiles(path);
  const answer = await page.evaluate(describe, await sender.evaluate(describe));
  await page.evaluate(receive);
  await sender.evaluate(
    (answer) => connection.setRemoteDescription(answer).then(() => isOpen.then(() => {})),
    answer,
  );
  return { page, start: () => sender.evaluate(send) };
}
