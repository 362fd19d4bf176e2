// This tab's upload queue, connected to the server and the browser.

import { api } from "../api/client";
import { refresh } from "../api/events";
import { showError } from "../components/toasts";
import { applyChanges } from "../files/apply-changes";
import { me } from "../session/session";
import { uploadBundle } from "./bundle";
import { createBatchStore } from "./interrupted";
import { createUploadQueue, type UploadQueue, type UploadQueueDeps } from "./queue";
import { withRetry } from "./retry";
import { uploadOnce } from "./tus";

let instance: UploadQueue | undefined;

/** Returns the queue, and starts it on first use. Only that call can replace dependencies. */
export function uploadQueue(overrides?: Partial<UploadQueueDeps>): UploadQueue {
  return (instance ??= start(overrides));
}

function start(overrides?: Partial<UploadQueueDeps>): UploadQueue {
  const queue = createUploadQueue({
    lookup,
    upload: uploadOnce,
    uploadBundle,
    createFolders,
    retry: withRetry,
    store: createBatchStore(() => me()?.user),
    onUploaded: refresh,
    onError: showError,
    ...overrides,
  });
  addEventListener("beforeunload", (event) => queue.isSending() && event.preventDefault());
  return queue;
}

async function lookup(project: string, paths: string[]) {
  const request = { params: { project }, body: { paths } };
  return (await api.post("/api/projects/{project}/entries/lookup", request)).items;
}

function createFolders(project: string, paths: string[]) {
  return applyChanges(
    project,
    paths.map((path) => ({ op: "mkdir", path, parents: true, on_conflict: "replace" })),
  );
}
