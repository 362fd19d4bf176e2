// The aspect ratios of images, from their metadata or else from their thumbnails as they load.

import { createSignal } from "solid-js";
import type { Entry } from "../api/types";
import { hasThumbnail } from "../files/thumbnail";

/** The ratio of most cameras, used until an image has loaded. */
const DEFAULT_RATIO = 3 / 2;
/** The ratio of tiles that show an icon and a name. */
const ICON_RATIO = 1;
/** Extreme ratios are cropped, so that every row holds several images. */
export const RATIO_RANGE = { min: 0.6, max: 2.6 };
/** Images that load within this window trigger a single layout update. */
const RELAYOUT_THROTTLE_MS = 100;

const ratiosById = new Map<string, number>();
const [ratios, setRatios] = createSignal(ratiosById, { equals: false });
let timer: number | undefined;

/** Returns an entry's width divided by its height. */
export function aspectRatio(entry: Entry): number {
  if (!hasThumbnail(entry)) return ICON_RATIO;
  const ratio = ratios().get(entry.id) ?? expectedRatio(entry);
  return Math.min(RATIO_RANGE.max, Math.max(RATIO_RANGE.min, ratio));
}

function expectedRatio({ media }: Entry): number {
  return media?.width && media.height ? media.width / media.height : DEFAULT_RATIO;
}

export function recordRatio(entry: Entry, { naturalWidth, naturalHeight }: HTMLImageElement) {
  const ratio = naturalWidth / naturalHeight;
  if (Math.abs((ratiosById.get(entry.id) ?? expectedRatio(entry)) - ratio) < 0.02) return;
  ratiosById.set(entry.id, ratio);
  timer ??= window.setTimeout(() => {
    timer = undefined;
    setRatios(ratiosById);
  }, RELAYOUT_THROTTLE_MS);
}
