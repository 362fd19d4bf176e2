// Waits for a long-running request that the server executes as a job, with progress and a cancel button.

import { attempt, hideProgress, showProgress } from "../components/toasts";
import { featureTexts } from "../i18n/features";
import { api, Problem } from "./client";
import { refreshNow } from "./events";
import type { Schemas } from "./types";

type Job = Schemas["JobState"];

const texts = () => featureTexts().jobs.progress;

const POLL_INTERVAL_MS = 300;

function describe({ phase, done, total }: Job): string {
  const name = (texts().phases as Record<string, string>)[phase ?? ""];
  if (!name) return texts().working(done);
  return total ? texts().counted(name, done, total) : name;
}

/** Returns the result of a job. Throws a `Problem` if the job fails or is canceled. */
export async function waitForJob(job: Job): Promise<unknown> {
  const params = { id: job.id };
  const cancel = () => attempt(() => api.post("/api/jobs/{id}/cancel", { params }));
  try {
    while (!job.status) {
      showProgress(describe(job), cancel);
      await new Promise((resolve) => setTimeout(resolve, POLL_INTERVAL_MS));
      job = await api.get("/api/jobs/{id}", { params });
    }
  } finally {
    hideProgress();
  }
  refreshNow();
  // Discard the job, because the server would otherwise keep its result for a minute.
  api.delete("/api/jobs/{id}", { params }).catch(() => {});
  if (job.status < 400) return job.response;
  throw Problem.from(job.status, job.response as Schemas["Problem"]);
}
