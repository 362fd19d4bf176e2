// Prints a PDF as one image per page, as the viewer of pdf.js does. The content security policy rules out the
// alternative, which is to load the file in a frame.

import type { PDFDocumentProxy, PDFPageProxy } from "pdfjs-dist/legacy/build/pdf.mjs";
import { onCleanup } from "solid-js";
import { hideProgress, showProgress } from "../components/toasts";
import { featureTexts } from "../i18n/features";

/** All images are in memory at once, so longer files have to be downloaded for printing. */
const MAX_PRINTED_PAGES = 200;
/** About 200 dpi on A4 paper. */
const PAGE_PIXELS = 4_000_000;

const texts = () => featureTexts().documents.pdf;

/** Returns a function that opens the print dialog for `file`. */
export function createPdfPrinter(file: PDFDocumentProxy): () => Promise<void> {
  // The images stay until the file is closed, because phones read them after `print` has returned.
  const sheets = document.createElement("div");
  sheets.className = "pdf-sheets";
  let job: AbortController | undefined;
  const cancel = () => (job?.abort(), hideProgress());
  onCleanup(() => {
    if (job) cancel();
    for (const image of sheets.querySelectorAll("img")) URL.revokeObjectURL(image.src);
    sheets.remove();
  });

  return async () => {
    if (file.numPages > MAX_PRINTED_PAGES) throw new Error(texts().cannotPrint);
    job?.abort();
    const { signal } = (job = new AbortController());
    for (let number = sheets.childElementCount + 1; number <= file.numPages; number++) {
      showProgress(texts().page(number, file.numPages), cancel);
      const blob = await file
        .getPage(number)
        .then(renderImage)
        .catch(() => null);
      if (signal.aborted) return;
      if (!blob) throw new Error(texts().cannotPrint);
      const image = sheets.appendChild(new Image());
      image.src = URL.createObjectURL(blob);
      await new Promise((resolve) => image.addEventListener("load", resolve));
      if (signal.aborted) return;
    }
    hideProgress();
    document.querySelector(".pdf-sheets")?.remove();
    document.body.append(sheets);
    print();
  };
}

async function renderImage(page: PDFPageProxy): Promise<Blob | null> {
  const { width, height } = page.getViewport({ scale: 1 });
  const viewport = page.getViewport({ scale: Math.sqrt(PAGE_PIXELS / (width * height)) });
  const canvas = document.createElement("canvas");
  [canvas.width, canvas.height] = [viewport.width, viewport.height];
  await page.render({ canvas, viewport, intent: "print" }).promise;
  page.cleanup();
  return new Promise((resolve) => canvas.toBlob(resolve, "image/jpeg", 0.95));
}
