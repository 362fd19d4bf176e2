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
import { Index, Show, createEffect, createSignal, on, onCleanup, onMount, untrack, type JSX } from "solid-js";
import { Icon, type IconName } from "../components/icon";
import { attempt } from "../components/toasts";
import { featureTexts } from "../i18n/features";
import { createPdfPrinter } from "./pdf-print";
import { createPdfSearch, rectanglesOf, type PdfMatch, type PdfSearch } from "./pdf-search";
import { Spinner } from "./spinner";
import "./pdf.css";

const texts = () => featureTexts().documents.pdf;

/** Limits on the page count and on the pixels per page, because a file can claim any values. */
const MAX_PAGES = 5000;
const MAX_PAGE_PIXELS = 8_000_000;
/** Page widths relative to the initial one, which fits the screen. */
const ZOOM_LEVELS = [0.5, 0.75, 1, 1.25, 1.5, 2, 3];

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
    <Show when={pdf()} keyed fallback={pdf() === null ? props.fallback : <Spinner />}>
      {({ file, ratio }) => <Reader file={file} ratio={ratio} name={props.name} />}
    </Show>
  );
}

/** The toolbar and the pages. */
function Reader(props: { file: PDFDocumentProxy; ratio: number; name: string }) {
  let reader!: HTMLDivElement;
  let pages!: HTMLDivElement;
  const file = untrack(() => props.file);
  const pageCount = Math.min(file.numPages, MAX_PAGES);
  const [pageNumber, setPageNumber] = createSignal(1);
  const [zoom, setZoom] = createSignal(1);
  const [isSearching, setSearching] = createSignal(false);
  const search = createPdfSearch(file, pageCount);
  const print = createPdfPrinter(file);
  const pageAt = (number: number) => pages.children[number - 1] as HTMLElement;

  function goTo(wanted: number) {
    const number = Math.max(1, Math.min(wanted, pageCount));
    pages.scrollTop = pageAt(number).offsetTop;
    setPageNumber(number);
  }

  function onScroll() {
    const { scrollTop, scrollHeight, clientHeight } = pages;
    // Several short pages can be fully visible. Keep the one that the user has jumped to.
    if (Math.abs(pageAt(pageNumber()).offsetTop - scrollTop) < 1) return;
    // The line that picks the page moves down with the scroll position, so that it reaches the last page.
    const line = scrollTop + clientHeight * (scrollTop / (scrollHeight - clientHeight));
    let number = 1;
    while (number < pageCount && pageAt(number + 1).offsetTop <= line) number++;
    setPageNumber(number);
  }

  /** Zooms by one level, and keeps the position within the current page. */
  function zoomBy(step: 1 | -1) {
    const page = pageAt(pageNumber());
    const position = (pages.scrollTop - page.offsetTop) / page.offsetHeight;
    setZoom(ZOOM_LEVELS[ZOOM_LEVELS.indexOf(zoom()) + step] ?? zoom());
    pages.scrollTo(
      (pages.scrollWidth - pages.clientWidth) / 2,
      page.offsetTop + position * page.offsetHeight,
    );
  }

  function showSearch(isShown: boolean) {
    setSearching(isShown);
    if (!isShown) search.setQuery("");
    (reader.querySelector<HTMLElement>("form input") ?? pages).focus();
  }

  // A page that is already rendered scrolls to its match by itself.
  createEffect(
    on(search.current, (match) => {
      if (match && !pageAt(match.pageNumber).hasChildNodes()) goTo(match.pageNumber);
    }),
  );

  function onShortcut(event: KeyboardEvent) {
    if (!(event.ctrlKey || event.metaKey) || !["f", "p"].includes(event.key)) return;
    // An earlier version may be open on top of this file.
    if (document.querySelector("dialog[open]")?.contains(reader) === false) return;
    event.preventDefault();
    if (event.key === "f") showSearch(true);
    else attempt(print);
  }
  addEventListener("keydown", onShortcut);
  onCleanup(() => removeEventListener("keydown", onShortcut));

  return (
    <div ref={reader} class="pdf-reader">
      <div class="pdf-tools row wrap">
        <input
          class="input"
          inputmode="numeric"
          aria-label={texts().pageNumber}
          value={pageNumber()}
          onFocus={(event) => event.currentTarget.select()}
          onChange={({ currentTarget: field }) => {
            goTo(parseInt(field.value) || pageNumber());
            field.value = String(pageNumber());
          }}
        />
        <span class="muted">/ {file.numPages}</span>
        <Tool icon="minus" label={texts().zoomOut} onClick={() => zoomBy(-1)} />
        <span class="muted desktop-only">{zoom() * 100}%</span>
        <Tool icon="add" label={texts().zoomIn} onClick={() => zoomBy(1)} />
        <Tool icon="print" label={texts().print} onClick={() => attempt(print)} />
        <Tool icon="search" label={texts().find} onClick={() => showSearch(!isSearching())} />
        <Show when={isSearching()}>
          <SearchField search={search} onClose={() => showSearch(false)} />
        </Show>
      </div>
      <div
        ref={pages}
        class="pdf"
        role="document"
        tabindex="0"
        aria-label={props.name}
        style={{ "--zoom": zoom() }}
        onScroll={onScroll}
      >
        <Index each={Array.from({ length: pageCount })}>
          {(_, index) => <Page file={file} pageNumber={index + 1} ratio={props.ratio} search={search} />}
        </Index>
      </div>
    </div>
  );
}

function SearchField(props: { search: PdfSearch; onClose: () => void }) {
  const search = untrack(() => props.search);

  function status() {
    if (search.current()) return `${search.index() + 1} / ${search.matches().length}`;
    return search.isDone() ? texts().noMatches : search.query().trim() && "…";
  }

  function onKeyDown(event: KeyboardEvent) {
    if (event.key === "Enter") search.step(event.shiftKey ? -1 : 1);
    if (event.key !== "Escape") return;
    event.stopPropagation();
    props.onClose();
  }

  return (
    <form class="input" onSubmit={(event) => event.preventDefault()}>
      <input
        class="bare grow"
        enterkeyhint="search"
        aria-label={texts().find}
        placeholder={texts().find}
        onInput={(event) => search.setQuery(event.currentTarget.value)}
        onKeyDown={onKeyDown}
      />
      <small class="muted" role="status">
        {status()}
      </small>
      <Tool icon="up" label={texts().previous} onClick={() => search.step(-1)} />
      <Tool icon="down" label={texts().next} onClick={() => search.step(1)} />
    </form>
  );
}

function Tool(props: { icon: IconName; label: string; onClick: () => void }) {
  return (
    <button
      type="button"
      class="btn icon"
      aria-label={props.label}
      title={props.label}
      onClick={() => props.onClick()}
    >
      <Icon name={props.icon} />
    </button>
  );
}

/** One page. Until it is rendered, it has the aspect ratio of the first page. */
function Page(props: { file: PDFDocumentProxy; pageNumber: number; ratio: number; search: PdfSearch }) {
  let element!: HTMLDivElement;
  const [isNear, setNear] = createSignal(false);
  const [width, setWidth] = createSignal(0);
  const [textLayer, setTextLayer] = createSignal<Element>();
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
    setTextLayer(undefined);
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
    if (!signal.aborted) setTextLayer(container);
  }

  /** The match that this page has scrolled to. Rendering the page again must not scroll back to it. */
  let revealed: PdfMatch | undefined;
  createEffect(() => {
    const [layer, current] = [textLayer(), props.search.current()];
    if (current !== revealed) revealed = undefined;
    if (!layer) return;
    const page = element.getBoundingClientRect();
    const marks: HTMLElement[] = [];
    for (const match of props.search.matches()) {
      if (match.pageNumber !== props.pageNumber) continue;
      for (const { x, y, width, height } of rectanglesOf(match, layer)) {
        const box = {
          left: `${x - page.x}px`,
          top: `${y - page.y}px`,
          width: `${width}px`,
          height: `${height}px`,
        };
        marks.push((<mark classList={{ current: match === current }} style={box} />) as HTMLElement);
      }
    }
    element.append(...marks);
    onCleanup(() => marks.forEach((mark) => mark.remove()));
    if (!revealed) element.querySelector(".current")?.scrollIntoView({ block: "center" });
    revealed = current;
  });

  return (
    <div
      ref={element}
      role="group"
      aria-label={texts().page(props.pageNumber, props.file.numPages)}
      style={{ "aspect-ratio": props.ratio }}
    />
  );
}
