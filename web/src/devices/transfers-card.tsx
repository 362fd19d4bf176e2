// The transfers that the user's devices report, in both directions, and downloads requested by clients.

import { For, Index, Show, createMemo } from "solid-js";
import type { Device } from "../api/types";
import { Card } from "../components/card";
import { Icon } from "../components/icon";
import { openMenu } from "../components/menu";
import { attempt } from "../components/toasts";
import { featureTexts } from "../i18n/features";
import { createPoll } from "./poll";
import { deviceRows, loadClientRows, totalsOf, unlistedCount, type Action, type Row } from "./transfers";

const texts = () => featureTexts().devices.transfersCard;

/** With `deviceId`, shows only the transfers of that device. */
export function TransfersCard(props: { devices: Device[]; deviceId?: string }) {
  const clientRows = createPoll(loadClientRows);
  // Rows keep their elements between polls, so that the focus stays with its file.
  const rows = createMemo(() => {
    const all = [...props.devices.flatMap(deviceRows), ...(clientRows() ?? [])];
    const shown = all.filter((row) => !props.deviceId || row.device === props.deviceId);
    return new Map(shown.map((row) => [row.key, row]));
  });
  const unlisted = () => props.devices.reduce((sum, device) => sum + unlistedCount(device), 0);
  const describe = ({ device, details }: Pick<Row, "device" | "details">) => {
    const name = props.deviceId ? undefined : props.devices.find(({ id }) => id === device)?.name;
    return [name, ...details].filter(Boolean).join(" · ");
  };
  const isUnknown = () => props.deviceId && !props.devices[0]?.state;
  return (
    <Card title={texts().title}>
      <Index each={props.devices.flatMap(totalsOf)}>
        {(totals) => (
          <li>
            <span class="grow lines">
              <strong>{totals().title}</strong>
              <small class="muted">{describe(totals())}</small>
            </span>
          </li>
        )}
      </Index>
      <For each={[...rows().keys()]}>
        {(key) => (
          <Show when={rows().get(key)}>{(row) => <TransferRow row={row()} details={describe(row())} />}</Show>
        )}
      </For>
      <Show when={unlisted() > 0}>
        <li class="muted">{texts().more(unlisted())}</li>
      </Show>
      <Show when={!rows().size && !unlisted()}>
        <li class="muted">{isUnknown() ? texts().unknown : texts().none}</li>
      </Show>
    </Card>
  );
}

const ACTION_ICONS = { pause: "pause", resume: "play", cancel: "close" } as const;

function TransferRow(props: { row: Row; details: string }) {
  const label = (text: string) => `${text}: ${props.row.path}`;
  const run = (row: Row, action: Action, levelsUp?: number) =>
    attempt(async () => void (await row.change(action, levelsUp)));
  const chooseFolder = (event: MouseEvent) => {
    // The file may finish while the menu is open.
    const row = props.row;
    const commands = row.folders.map((name, index) => ({
      name: texts().pauseNamed(name),
      icon: ACTION_ICONS.pause,
      run: () => run(row, "pause", index + 1),
    }));
    openMenu(event, texts().pauseFolder, commands);
  };
  return (
    <li class="device-transfer">
      <Icon name={props.row.icon} />
      <span class="grow lines">
        <span>{props.row.path}</span>
        <Show when={props.row.progress !== undefined}>
          <progress aria-label={props.row.path} value={props.row.progress ?? 0} />
        </Show>
        <small class="muted">{props.details}</small>
      </span>
      <span class="row">
        <Index each={props.row.actions}>
          {(action) => (
            <button
              class="btn icon"
              aria-label={label(texts()[action()])}
              onClick={() => run(props.row, action())}
            >
              <Icon name={ACTION_ICONS[action()]} />
            </button>
          )}
        </Index>
        <Show when={props.row.folders.length}>
          <button
            class="btn icon"
            aria-haspopup="menu"
            aria-label={label(texts().pauseFolder)}
            onClick={chooseFolder}
          >
            <Icon name="more" />
          </button>
        </Show>
      </span>
    </li>
  );
}
