// This tab's upload queue, connected to the server and the browser.

import { refresh } from "../api/events";
import { showError } from "../components/toasts";
import { findProject } from "../layout/projects";
import { loginReason, me } from "../session/session";
import { uploadBundle } from "./bundle";
import { trackFolders } from "./folders";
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
    trackFolders,
    upload: uploadOnce,
    uploadBundle,
    retry: withRetry,
    store: createBatchStore(
      () => me()?.user,
      (project) => loginReason() !== "expired" && Boolean(findProject(project)),
    ),
    onUploaded: refresh,
    onError: showError,
    ...overrides,
  });
  addEventListener("beforeunload", (event) => queue.isSending() && event.preventDefault());
  return queue;
}
