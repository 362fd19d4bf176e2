// Renders a PDF with pdf.js. Scripts, forms and links in it are inert. Only pages near the viewport are
// rendered, and for a long file only their bytes are downloaded.

import { GlobalWorkerOptions, TextLayer, getDocument } from "pdfjs-dist/legacy/build/pdf.mjs";
import type { PDFDocumentProxy } from "pdfjs-dist/legacy/build/pdf.mjs";
// oxlint-disable-next-line import/default -- Vite provides the default export for `?url`
import worker from "pdfjs-dist/legacy/build/pdf.worker.min.mjs?url";
import dingbats from "pdfjs-dist/standard_fonts/FoxitDingbats.pfb?url";
import symbols from "pdfjs-dist/standard_fonts/FoxitSymbol.pfb?url";
import jbig2 from "pdfjs-dist/wasm/jbig2.wasm?url";
import openjpeg from "pdfjs-dist/wasm/openjpeg.wasm?url";
import { Index, Show, createEffect, createSignal, onCleanup, onMount, untrack, type JSX } from "solid-js";
import { featureTexts } from "../i18n";
import "./pdf.css";

const texts = () => featureTexts().documents.pdf;

/** Limits on the page count and on the pixels per page, because a file can claim any values. */
const MAX_PAGES = 5000;
const MAX_PAGE_PIXELS = 8_000_000;

GlobalWorkerOptions.workerSrc = worker;

/** Decoders for scanned images, and the two standard fonts that systems lack. */
const ASSET_URLS: Record<string, string> = {
  "jbig2.wasm": jbig2,
  "openjpeg.wasm": openjpeg,
  "FoxitDingbats.pfb": dingbats,
  "FoxitSymbol.pfb": symbols,
};

/** Fetches those assets for the worker, which has no network access. */
class BinaryDataFactory {
  async fetch({ filename }: { filename: string }) {
    if (!Object.hasOwn(ASSET_URLS, filename)) throw new Error(`${filename} is not included`);
    return new Uint8Array(await (await fetch(ASSET_URLS[filename]!)).arrayBuffer());
  }
}

/** Shows the file at `url`, or `fallback` if it is corrupt or password-protected. */
export default function Pdf(props: { url: string; name: string; fallback: JSX.Element }) {
  const [pdf, setPdf] = createSignal<{ file: PDFDocumentProxy; ratio: number } | null>();
  const loading = getDocument({
    url: untrack(() => props.url),
    BinaryDataFactory,
    disableAutoFetch: true,
    disableStream: true,
  });
  onCleanup(() => void loading.destroy());
  loading.promise
    .then(async (file) => {
      const { width, height } = (await file.getPage(1)).getViewport({ scale: 1 });
      setPdf({ file, ratio: width / height });
    })
    .catch(() => setPdf(null));
  return (
    <Show when={pdf()} keyed fallback={<Show when={pdf() === null}>{props.fallback}</Show>}>
      {({ file, ratio }) => (
        <div class="pdf" role="document" tabindex="0" aria-label={props.name}>
          <Index each={Array.from({ length: Math.min(file.numPages, MAX_PAGES) })}>
            {(_, index) => <Page file={file} pageNumber={index + 1} ratio={ratio} />}
          </Index>
        </div>
      )}
    </Show>
  );
}

/** One page. Until it is rendered, it has the aspect ratio of the first page. */
function Page(props: { file: PDFDocumentProxy; pageNumber: number; ratio: number }) {
  let element!: HTMLDivElement;
  const [isNear, setNear] = createSignal(false);
  const [width, setWidth] = createSignal(0);
  onMount(() => {
    const options = { root: element.parentElement, rootMargin: "100% 0px" };
    const intersection = new IntersectionObserver(
      (entries) => setNear(entries.at(-1)!.isIntersecting),
      options,
    );
    const resize = new ResizeObserver(() => setWidth(element.clientWidth));
    for (const observer of [intersection, resize]) observer.observe(element);
    onCleanup(() => [intersection, resize].forEach((observer) => observer.disconnect()));
  });

  createEffect(() => {
    if (!isNear() || !width()) return element.replaceChildren();
    const controller = new AbortController();
    onCleanup(() => controller.abort());
    // A corrupt page stays blank.
    draw(width(), controller.signal).catch(() => {});
  });

  async function draw(width: number, signal: AbortSignal) {
    const page = await props.file.getPage(props.pageNumber);
    signal.throwIfAborted();
    const viewport = page.getViewport({ scale: width / page.getViewport({ scale: 1 }).width });
    // Render enough pixels for pinch zoom.
    const density = Math.min(2 * devicePixelRatio, Math.sqrt(MAX_PAGE_PIXELS / (width * viewport.height)));
    const canvas = document.createElement("canvas");
    [canvas.width, canvas.height] = [width * density, viewport.height * density];
    const drawing = page.render({ canvas, viewport, transform: [density, 0, 0, density, 0, 0] });
    signal.addEventListener("abort", () => (drawing.cancel(), page.cleanup()));
    await drawing.promise;
    signal.throwIfAborted();
    // A transparent text layer supports selection, search and screen readers.
    const container = document.createElement("div");
    element.style.aspectRatio = String(width / viewport.height);
    element.style.setProperty("--total-scale-factor", String(viewport.scale * viewport.userUnit));
    element.replaceChildren(canvas, container);
    await new TextLayer({ textContentSource: page.streamTextContent(), container, viewport }).render();
  }

  return (
    <div
      ref={element}
      role="group"
      aria-label={texts().page(props.pageNumber, props.file.numPages)}
      style={{ "aspect-ratio": props.ratio }}
    />
  );
}
