// Turns the devices' lists of transfers, and the downloads of clients, into the rows of the transfers card.

import { api } from "../api/client";
import type { Device, Schemas } from "../api/types";
import type { IconName } from "../components/icon";
import { formatDuration, formatSize } from "../format";
import { featureTexts } from "../i18n/features";
import { projects } from "../layout/projects";
import { me } from "../session/session";
import { sendDeviceCommand } from "./devices";

const texts = () => featureTexts().devices.transfersCard;

/** Other transfers would start again, or carry the only copy of a file. */
const CANCELABLE: Schemas["TransferCause"][] = ["fetch", "copy", "send", "receive"];

export type Action = "pause" | "resume" | "cancel";

/** A transfer, or a paused path. */
export interface Row {
  key: string;
  /** The device's ID. */
  device?: string | null;
  icon: IconName;
  path: string;
  /** From 0 to 1. */
  progress?: number;
  details: string[];
  actions: Action[];
  /** The names of the folders above the file that can be paused, nearest first. */
  folders: string[];
  change: (action: Action, levelsUp?: number) => Promise<unknown>;
}

type Progress = Omit<Schemas["TransferTotals"], "files" | "is_counting">;

function describeProgress({ done_bytes, total_bytes, speed_bytes_per_s, state, left_s }: Progress) {
  const details = [texts().part(formatSize(done_bytes), formatSize(total_bytes))];
  if (state) details.push(state === "active" ? `${formatSize(speed_bytes_per_s)}/s` : texts().states[state]);
  if (left_s) details.push(texts().left(formatDuration(left_s)));
  return details;
}

/** Returns a summary of each direction in which a device has transfers. */
export function totalsOf({ id, state }: Device) {
  return (["up", "down"] as const).flatMap((direction) => {
    const totals = state?.transfers[direction];
    if (!totals?.files) return [];
    const details = describeProgress(totals);
    if (totals.is_counting) details.push(texts().counting);
    return [{ device: id, title: texts().totals[direction](totals.files), details }];
  });
}

/** Returns the number of transfers that a device has counted, but not listed. */
export function unlistedCount({ state }: Device): number {
  const list = state?.transfers;
  return list ? list.up.files + list.down.files - list.transfers.length : 0;
}

/** Stops at the project or the synced folder, because a folder further up may contain a mount. */
function foldersAbove({ path, target }: Schemas["PausedPath"], synced: Schemas["DeviceFolder"][]): string[] {
  const names = path.split("/").slice(0, -1);
  if (target.kind === "node") return names.reverse();
  const root = synced.find(({ local_path }) => path.startsWith(`${local_path}/`));
  return root ? names.slice(root.local_path.split("/").length - 1).reverse() : [];
}

/** Returns a device's transfers and paused paths. They are sorted by path, so that a pause moves no row. */
export function deviceRows({ id, state }: Device): Row[] {
  if (!state) return [];
  const { mode, transfers, paused } = state.transfers;
  const common = ({ path, target }: Schemas["PausedPath"]) => ({
    device: id,
    path,
    change: (action: Action, levels_up?: number) => sendDeviceCommand(id, { action, target, levels_up }),
  });
  // The device resumes nothing below a pause.
  const resumeActions = (path: string): Action[] =>
    mode === "paused" || paused.some((folder) => path.startsWith(`${folder.path}/`)) ? [] : ["resume"];

  const rows = transfers.map((transfer): Row => {
    const { direction, cause, reader, path } = transfer;
    const isPaused = transfer.state === "paused";
    const actions: Action[] = isPaused ? resumeActions(path) : ["pause"];
    if (CANCELABLE.includes(cause)) actions.push("cancel");
    return {
      ...common(transfer),
      key: [id, direction, cause, reader, path].join(),
      icon: direction === "up" ? "upload" : "download",
      progress: transfer.done_bytes / (transfer.total_bytes || 1),
      details: [texts()[direction], texts().causes[cause], reader ?? "", ...describeProgress(transfer)],
      actions,
      folders: foldersAbove(transfer, state.folders ?? []),
    };
  });
  for (const entry of paused) {
    if (transfers.some(({ path, state }) => path === entry.path && state === "paused")) continue;
    rows.push({
      ...common(entry),
      key: [id, entry.path].join(),
      icon: "pause",
      details: [texts().states.paused],
      actions: resumeActions(entry.path),
      folders: [],
    });
  }
  return rows.sort((a, b) => a.path.localeCompare(b.path));
}

/** Returns the user's unfinished downloads among the most recent ones in each project. */
export async function loadClientRows(): Promise<Row[]> {
  return (await Promise.all(projects().map(({ id }) => clientRowsIn(id)))).flat();
}

async function clientRowsIn(project: string): Promise<Row[]> {
  const { items } = await api.get("/api/projects/{project}/transfers", { params: { project } });
  return items
    .filter((transfer) => transfer.user === me()?.user && !transfer.completed_at)
    .map(({ id, device_id, path, status, bytes_transferred, total_bytes, speed_bytes_per_sec }) => ({
      key: id,
      device: device_id,
      icon: "download",
      path,
      progress: bytes_transferred / (total_bytes || 1),
      details: describeProgress({
        done_bytes: bytes_transferred,
        total_bytes,
        speed_bytes_per_s: speed_bytes_per_sec,
        state: status === "paused" ? "paused" : status === "pending" ? "queued" : "active",
      }),
      actions: [status === "paused" ? "resume" : "pause", "cancel"],
      folders: [],
      change: (action) =>
        api.patch("/api/projects/{project}/transfers/{id}", { params: { project, id }, body: { action } }),
    }));
}
