// Lists the user's devices, which each have their own page, their browsers, and their app passwords.

import { For, Show, onMount } from "solid-js";
import { route, pageUrl } from "../router";
import type { Device, Token } from "../api/types";
import { formatDate, formatExactTime, formatFutureDate } from "../format";
import { provideAddCommands } from "../layout/tab-bar";
import { Card } from "../components/card";
import { openDialog } from "../components/dialog";
import { Icon } from "../components/icon";
import { openMenu } from "../components/menu";
import { attempt } from "../components/toasts";
import { Skeleton } from "../components/states";
import { featureTexts } from "../i18n/features";
import { SessionsCard } from "../settings/sessions";
import { AddDevice } from "./add-device";
import { DevicePage } from "./device-page";
import "./devices.css";
import { loadDevices, loadTokens, tokens } from "./devices";
import { createPoll } from "./poll";
import { lastUse } from "./last-use";
import { StatusTags } from "./status-tags";
import { openRenameDialog, openRemoveDialog } from "./token-dialogs";
import { TransfersCard } from "./transfers-card";

const texts = () => featureTexts().devices.page;

export default function DevicesPage() {
  onMount(() => attempt(loadTokens));
  return (
    <Show when={route().segments[1]} fallback={<AllDevices />} keyed>
      {(id) => <DevicePage id={id} />}
    </Show>
  );
}

function AllDevices() {
  const tokensOfKind = (kind: Token["kind"]) => tokens()!.filter((token) => token.kind === kind);
  const devices = createPoll(loadDevices);
  const add = () => openDialog((close) => <AddDevice onClose={close} />);
  provideAddCommands(() => [{ name: texts().add, icon: "laptop", run: add }]);
  return (
    <>
      <header class="page-header">
        <div class="bar">
          <h1 class="grow">{texts().title}</h1>
          <button class="btn cta" onClick={add}>
            <Icon name="add" />
            {texts().add}
          </button>
        </div>
      </header>
      <Show when={tokens()} fallback={<Skeleton />}>
        <div class="body">
          <Card title={texts().devices} note={texts().devicesNote}>
            <For each={tokensOfKind("device")} fallback={<li class="muted">{texts().noDevice}</li>}>
              {(token) => <TokenRow token={token} device={devices()?.find(({ id }) => id === token.id)} />}
            </For>
          </Card>
          <TransfersCard devices={devices() ?? []} />
          <SessionsCard />
          <Card title={texts().apps} note={texts().appsNote}>
            <For each={tokensOfKind("app")} fallback={<li class="muted">{texts().noApp}</li>}>
              {(token) => <TokenRow token={token} />}
            </For>
          </Card>
        </div>
      </Show>
    </>
  );
}

function TokenRow(props: { token: Token; device?: Device }) {
  const isDevice = () => props.token.kind === "device";
  const details = () =>
    [
      isDevice() ? props.device?.state?.system : lastUse(props.token),
      texts().created(formatDate(props.token.created_at)),
      props.token.expires && texts().expires(formatFutureDate(props.token.expires)),
      props.token.scopes === "read" && texts().read,
    ].filter(Boolean);
  return (
    <li>
      <Icon name={isDevice() ? "laptop" : "lock"} />
      <span class="grow lines">
        <Show when={isDevice()} fallback={<span class="strong">{props.token.name}</span>}>
          <a class="strong" href={pageUrl("devices", props.token.id)}>
            {props.token.name}
          </a>
        </Show>
        <small
          class="muted"
          title={props.token.last_used ? formatExactTime(props.token.last_used.time) : undefined}
        >
          {details().join(" · ")}
        </small>
        <Show when={props.device}>{(device) => <StatusTags device={device()} />}</Show>
      </span>
      <button
        class="btn icon"
        aria-label={texts().more(props.token.name)}
        onClick={(event) =>
          openMenu(event, props.token.name, [
            { name: texts().rename, icon: "pencil", run: () => openRenameDialog(props.token) },
            {
              name: texts().remove,
              icon: "trash",
              isDangerous: true,
              run: () => openRemoveDialog(props.token),
            },
          ])
        }
      >
        <Icon name="more" />
      </button>
    </li>
  );
}
