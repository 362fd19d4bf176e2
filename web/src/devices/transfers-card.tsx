// Transfers to the user that are in progress: downloads requested by clients, and fetches by devices.

import { Index, Show } from "solid-js";
import { api } from "../api/client";
import type { Device, Schemas } from "../api/types";
import { formatSize } from "../format";
import { projects } from "../layout/projects";
import { Card } from "../components/card";
import { Icon, type IconName } from "../components/icon";
import { attempt } from "../components/toasts";
import { me } from "../session/session";
import { featureTexts } from "../i18n/features";
import { sendDeviceCommand } from "./devices";
import { createPoll } from "./poll";

const texts = () => featureTexts().devices.transfersCard;

type Action = "pause" | "resume" | "cancel";

interface Transfer extends Omit<Schemas["ReportedFetch"], "pinned"> {
  /** The ID of the receiving device. */
  device_id?: string | null;
  /** True if a pin rule requires the transfer. The rule would restart the transfer if it were canceled. */
  pinned?: boolean;
  change: (action: Action) => Promise<unknown>;
}

/** With `deviceId`, shows only the transfers to that device. */
export function TransfersCard(props: { devices: Device[]; deviceId?: string }) {
  const downloads = createPoll(async () =>
    (await Promise.all(projects().map(({ id }) => downloadsIn(id)))).flat(),
  );
  const fetches = () => props.devices.flatMap(fetchesOf);
  const allTransfers = () =>
    [...(downloads() ?? []), ...fetches()].filter(
      (transfer) => !props.deviceId || transfer.device_id === props.deviceId,
    );
  const hiddenCount = () =>
    props.devices.reduce((sum, { state }) => sum + (state?.fetches ?? 0), 0) - fetches().length;
  const receiver = (transfer: Transfer) =>
    props.devices.find(({ id }) => id === transfer.device_id && !props.deviceId)?.name;
  return (
    <Card title={texts().title}>
      <Index each={allTransfers()} fallback={<li class="muted">{texts().none}</li>}>
        {(transfer) => <TransferRow transfer={transfer()} receiver={receiver(transfer())} />}
      </Index>
      <Show when={hiddenCount() > 0}>
        <li class="muted">{texts().more(hiddenCount())}</li>
      </Show>
    </Card>
  );
}

/** Returns the user's unfinished downloads among the most recent ones in a project. */
async function downloadsIn(project: string): Promise<Transfer[]> {
  const { items } = await api.get("/api/projects/{project}/transfers", { params: { project } });
  return items
    .filter((transfer) => transfer.user === me()?.user && !transfer.completed_at)
    .map((transfer) => ({
      ...transfer,
      change: (action) =>
        api.patch("/api/projects/{project}/transfers/{id}", {
          params: { project, id: transfer.id },
          body: { action },
        }),
    }));
}

function fetchesOf({ id, state }: Device): Transfer[] {
  return (state?.projects ?? []).flatMap((project) =>
    project.fetches.map((transfer) => ({
      ...transfer,
      device_id: id,
      change: (action) => sendDeviceCommand(id, { action, project: project.id, file: transfer.id }),
    })),
  );
}

function TransferRow(props: { transfer: Transfer; receiver?: string }) {
  const isPaused = () => props.transfer.status === "paused";
  const details = () => {
    const { status, bytes_transferred, total_bytes, speed_bytes_per_sec } = props.transfer;
    const speed =
      status === "paused" || status === "pending" ? texts()[status] : `${formatSize(speed_bytes_per_sec)}/s`;
    return [
      props.receiver,
      texts().part(formatSize(bytes_transferred), formatSize(total_bytes)),
      speed,
    ].filter(Boolean);
  };
  const ActionButton = (command: { action: Action; icon: IconName }) => (
    <button
      class="btn icon"
      aria-label={`${texts()[command.action]}: ${props.transfer.path}`}
      onClick={() => attempt(async () => void (await props.transfer.change(command.action)))}
    >
      <Icon name={command.icon} />
    </button>
  );
  return (
    <li>
      <span class="grow lines">
        <span class="truncate">{props.transfer.path}</span>
        <progress
          aria-label={props.transfer.path}
          value={props.transfer.bytes_transferred / (props.transfer.total_bytes || 1)}
        />
        <small class="muted">{details().join(" · ")}</small>
      </span>
      <ActionButton action={isPaused() ? "resume" : "pause"} icon={isPaused() ? "play" : "pause"} />
      <Show when={!props.transfer.pinned}>
        <ActionButton action="cancel" icon="close" />
      </Show>
    </li>
  );
}
