// Estimates the upload speed and the remaining time from the last few seconds.

const WINDOW_MS = 5000;
/** Small files are slow despite their size, so each file counts as this many extra bytes. */
const FILE_OVERHEAD_BYTES = 100_000;

export interface Totals {
  files: number;
  done: number;
  bytes: number;
}

/** Returns a function that records how many bytes have been sent, and returns the current estimates. */
export function createSpeedEstimator() {
  let samples: { time: number; bytes: number; work: number }[] = [];
  return (bytes: number, totals: Totals) => {
    const time = performance.now();
    const work = bytes + totals.done * FILE_OVERHEAD_BYTES;
    const totalWork = totals.bytes + totals.files * FILE_OVERHEAD_BYTES;
    samples = samples.filter((sample) => time - sample.time < WINDOW_MS && sample.work <= work);
    samples.push({ time, bytes, work });
    const first = samples[0]!;
    const seconds = (time - first.time) / 1000;
    const isKnown = seconds > 2 && work > first.work;
    return {
      /** From 0 to 1. */
      fraction: totalWork > 0 ? work / totalWork : 0,
      /** Bytes per second. */
      speed: isKnown ? (bytes - first.bytes) / seconds : undefined,
      secondsLeft: isKnown ? ((totalWork - work) * seconds) / (work - first.work) : undefined,
    };
  };
}
