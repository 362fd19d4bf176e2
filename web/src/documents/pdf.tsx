// A PDF, drawn by pdf.js. Its scripts, forms and links do nothing. Only pages near the visible ones are
// drawn, and of a long file only their bytes are loaded.

import { GlobalWorkerOptions, TextLayer, getDocument } from "pdfjs-dist/legacy/build/pdf.mjs";
import type { PDFDocumentProxy } from "pdfjs-dist/legacy/build/pdf.mjs";
import worker from "pdfjs-dist/legacy/build/pdf.worker.min.mjs?url";
import dingbats from "pdfjs-dist/standard_fonts/FoxitDingbats.pfb?url";
import symbols from "pdfjs-dist/standard_fonts/FoxitSymbol.pfb?url";
import jbig2 from "pdfjs-dist/wasm/jbig2.wasm?url";
import openjpeg from "pdfjs-dist/wasm/openjpeg.wasm?url";
import { Index, Show, createEffect, createSignal, onCleanup, onMount, type JSX } from "solid-js";
import { number } from "../format";
import { words } from "../words";
import "./pdf.css";

const texts = words({
  en: { page: (at: number, total: number) => `Page ${number(at)} of ${number(total)}` },
  de: { page: (at, total) => `Seite ${number(at)} von ${number(total)}` },
});

/** The most pages that are shown, and the most pixels of one. A file may claim any number. */
const pagesMax = 5000;
const pixelsMax = 8_000_000;

GlobalWorkerOptions.workerSrc = worker;

/** Decoders for scans, and the two standard fonts that systems lack. */
const parts: Record<string, string> = {
  "jbig2.wasm": jbig2,
  "openjpeg.wasm": openjpeg,
  "FoxitDingbats.pfb": dingbats,
  "FoxitSymbol.pfb": symbols,
};

/** Loads those for the worker, which may not reach the server. */
class BinaryDataFactory {
  async fetch({ filename }: { filename: string }) {
    if (!Object.hasOwn(parts, filename)) throw new Error(`${filename} is not included`);
    return new Uint8Array(await (await fetch(parts[filename]!)).arrayBuffer());
  }
}

/** Shows the file at `address`, or `fallback` if it is damaged or needs a password. */
export default function Pdf(props: { address: string; name: string; fallback: JSX.Element }) {
  const [opened, setOpened] = createSignal<{ file: PDFDocumentProxy; ratio: number } | null>();
  const loading = getDocument({
    url: props.address,
    BinaryDataFactory,
    disableAutoFetch: true,
    disableStream: true,
  });
  onCleanup(() => void loading.destroy());
  loading.promise
    .then(async (file) => {
      const { width, height } = (await file.getPage(1)).getViewport({ scale: 1 });
      setOpened({ file, ratio: width / height });
    })
    .catch(() => setOpened(null));
  return (
    <Show when={opened()} keyed fallback={<Show when={opened() === null}>{props.fallback}</Show>}>
      {({ file, ratio }) => (
        <div class="pdf" role="document" tabindex="0" aria-label={props.name}>
          <Index each={Array.from({ length: Math.min(file.numPages, pagesMax) })}>
            {(_, at) => <Page file={file} place={at + 1} ratio={ratio} />}
          </Index>
        </div>
      )}
    </Show>
  );
}

/** A page. Until it is drawn, it has the shape of the first one. */
function Page(props: { file: PDFDocumentProxy; place: number; ratio: number }) {
  let sheet!: HTMLDivElement;
  const [isNear, setNear] = createSignal(false);
  const [width, setWidth] = createSignal(0);
  onMount(() => {
    const around = { root: sheet.parentElement, rootMargin: "100% 0px" };
    const near = new IntersectionObserver((seen) => setNear(seen.at(-1)!.isIntersecting), around);
    const size = new ResizeObserver(() => setWidth(sheet.clientWidth));
    for (const observer of [near, size]) observer.observe(sheet);
    onCleanup(() => [near, size].forEach((observer) => observer.disconnect()));
  });

  createEffect(() => {
    if (!isNear() || !width()) return sheet.replaceChildren();
    const stop = new AbortController();
    onCleanup(() => stop.abort());
    // A damaged page stays white.
    draw(width(), stop.signal).catch(() => {});
  });

  async function draw(width: number, signal: AbortSignal) {
    const page = await props.file.getPage(props.place);
    signal.throwIfAborted();
    const viewport = page.getViewport({ scale: width / page.getViewport({ scale: 1 }).width });
    // Sharp enough to be enlarged with two fingers.
    const density = Math.min(2 * devicePixelRatio, Math.sqrt(pixelsMax / (width * viewport.height)));
    const canvas = document.createElement("canvas");
    [canvas.width, canvas.height] = [width * density, viewport.height * density];
    const drawing = page.render({ canvas, viewport, transform: [density, 0, 0, density, 0, 0] });
    signal.addEventListener("abort", () => (drawing.cancel(), page.cleanup()));
    await drawing.promise;
    signal.throwIfAborted();
    // Its text lies over it without a colour, to be selected, found and read aloud.
    const container = document.createElement("div");
    sheet.style.aspectRatio = String(width / viewport.height);
    sheet.style.setProperty("--total-scale-factor", String(viewport.scale * viewport.userUnit));
    sheet.replaceChildren(canvas, container);
    await new TextLayer({ textContentSource: page.streamTextContent(), container, viewport }).render();
  }

  return (
    <div
      ref={sheet}
      role="group"
      aria-label={texts().page(props.place, props.file.numPages)}
      style={{ "aspect-ratio": props.ratio }}
    />
  );
}
