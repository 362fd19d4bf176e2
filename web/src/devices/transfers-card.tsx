// What is on its way to the user: downloads that programs have requested, and what devices fetch.

import { Index, Show } from "solid-js";
import { call, ofProject } from "../api/call";
import type { Device, Page, Schemas } from "../api/types";
import { number, size } from "../format";
import { projects } from "../frame/projects";
import { Card } from "../parts/card";
import { Icon, type IconName } from "../parts/icon";
import { attempt } from "../parts/messages";
import { me } from "../session/session";
import { words } from "../words";
import { order } from "./devices";
import { follow } from "./follow";

const texts = words({
  en: {
    title: "On its way",
    none: "Nothing at the moment.",
    more: (n: number) => `and ${number(n)} more`,
    part: (done: string, all: string) => `${done} of ${all}`,
    pending: "Waiting",
    paused: "Paused",
    pause: "Pause",
    resume: "Resume",
    cancel: "Cancel",
  },
  de: {
    title: "Unterwegs",
    none: "Gerade nichts.",
    more: (n) => `und ${number(n)} weitere`,
    part: (done, all) => `${done} von ${all}`,
    pending: "Wartet",
    paused: "Pausiert",
    pause: "Pausieren",
    resume: "Fortsetzen",
    cancel: "Abbrechen",
  },
});

type Action = "pause" | "resume" | "cancel";

interface Transfer extends Omit<Schemas["ReportedFetch"], "pinned"> {
  /** The id of the device that receives it. */
  device_id?: string | null;
  /** True if a rule asks for it, which would only do so again after a cancellation. */
  pinned?: boolean;
  change: (action: Action) => Promise<unknown>;
}

/** With `only`, the id of one of the devices, it shows what goes there. */
export function TransfersCard(props: { devices: Device[]; only?: string }) {
  const downloads = follow(async () =>
    (await Promise.all(projects().map(({ id }) => downloadsIn(id)))).flat(),
  );
  const fetches = () => props.devices.flatMap(fetchesOf);
  const all = () =>
    [...(downloads() ?? []), ...fetches()].filter((one) => !props.only || one.device_id === props.only);
  const more = () =>
    props.devices.reduce((sum, { state }) => sum + (state?.fetches ?? 0), 0) - fetches().length;
  const receiver = (one: Transfer) =>
    props.devices.find(({ id }) => id === one.device_id && !props.only)?.name;
  return (
    <Card title={texts().title}>
      <Index each={all()} fallback={<li class="dim">{texts().none}</li>}>
        {(one) => <TransferRow transfer={one()} receiver={receiver(one())} />}
      </Index>
      <Show when={more() > 0}>
        <li class="dim">{texts().more(more())}</li>
      </Show>
    </Card>
  );
}

/** Returns those among the newest downloads of the user that have not ended. */
async function downloadsIn(project: string): Promise<Transfer[]> {
  const { items } = await call<Page<Schemas["TransferEntry"]>>("GET", ofProject(project, "transfers"));
  return items
    .filter((one) => one.user === me()?.user && !one.completed_at)
    .map((one) => ({
      ...one,
      change: (action) => call("PATCH", ofProject(project, "transfers", one.id), { body: { action } }),
    }));
}

function fetchesOf({ id, state }: Device): Transfer[] {
  return (state?.projects ?? []).flatMap((project) =>
    project.fetches.map((one) => ({
      ...one,
      device_id: id,
      change: (action) => order(id, { action, project: project.id, file: one.id }),
    })),
  );
}

function TransferRow(props: { transfer: Transfer; receiver?: string }) {
  const isPaused = () => props.transfer.status === "paused";
  const facts = () => {
    const { status, bytes_transferred, total_bytes, speed_bytes_per_sec } = props.transfer;
    const speed =
      status === "paused" || status === "pending" ? texts()[status] : `${size(speed_bytes_per_sec)}/s`;
    return [props.receiver, texts().part(size(bytes_transferred), size(total_bytes)), speed].filter(Boolean);
  };
  const Command = (command: { action: Action; icon: IconName }) => (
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
        <span class="clip">{props.transfer.path}</span>
        <progress
          aria-label={props.transfer.path}
          value={props.transfer.bytes_transferred / (props.transfer.total_bytes || 1)}
        />
        <small class="dim">{facts().join(" · ")}</small>
      </span>
      <Command action={isPaused() ? "resume" : "pause"} icon={isPaused() ? "play" : "pause"} />
      <Show when={!props.transfer.pinned}>
        <Command action="cancel" icon="close" />
      </Show>
    </li>
  );
}
