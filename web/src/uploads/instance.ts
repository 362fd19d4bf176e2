// This tab's upload queue, connected to the server and the browser.

import { Problem, api } from "../api/client";
import { onEvents, refresh, type FileEvent } from "../api/events";
import { showError } from "../components/toasts";
import { applyChanges } from "../files/apply-changes";
import { coreTexts } from "../i18n";
import { findProject } from "../layout/projects";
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
    folderGone: () => new Problem(404, "not-found", coreTexts().uploads.folderGone),
    onUploaded: refresh,
    onError: showError,
    ...overrides,
  });
  addEventListener("beforeunload", (event) => queue.isSending() && event.preventDefault());
  onEvents((events) => events?.forEach((event) => followEvent(queue, event)));
  return queue;
}

/** A move to another project arrives as a deletion. */
function followEvent(queue: UploadQueue, { type, project, path, old_path }: FileEvent) {
  const projectNames = [project, findProject(project)?.name ?? project];
  if (type === "file_renamed" && old_path && path) {
    queue.followFolder(projectNames, old_path, path);
  } else if (type === "file_deleted" && path) {
    queue.followFolder(projectNames, path);
  }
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
