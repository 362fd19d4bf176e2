// Waits for a long change that the server makes as a job, shows how far it is, and lets people cancel it.

import { number } from "../format";
import { attempt, endProgress, reportProgress } from "../parts/messages";
import { words } from "../words";
import { call, Problem } from "./call";
import type { Schemas } from "./types";

type Job = Schemas["JobState"];

const texts = words({
  en: { working: (n: number) => `Still working: ${number(n)} items so far` },
  de: { working: (n) => `Läuft noch: bisher ${number(n)} Elemente` },
});

/** The time between two questions to the server, in milliseconds. */
const interval = 300;

/** Returns the answer of a job. Throws a `Problem` if it fails, or is cancelled. */
export async function answerOf<Answer>(job: Job): Promise<Answer> {
  const path = `/api/jobs/${job.id}`;
  const cancel = () => attempt(() => call("POST", `${path}/cancel`));
  try {
    while (!job.status) {
      reportProgress(texts().working(job.done), cancel);
      await new Promise((resolve) => setTimeout(resolve, interval));
      job = await call<Job>("GET", path);
    }
  } finally {
    endProgress();
  }
  // Otherwise, the server keeps the answer for a minute.
  call("DELETE", path).catch(() => {});
  if (job.status < 400) return job.answer as Answer;
  const { kind, what, hint } = job.answer as Schemas["Problem"];
  throw new Problem(job.status, kind, what, hint);
}
