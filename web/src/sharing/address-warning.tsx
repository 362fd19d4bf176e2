import { Match, Show, Switch } from "solid-js";
import { featureTexts } from "../i18n/features";
import { isLoopback, isPrivateNetwork, serverUrl } from "./address";
import "./address-warning.css";

const texts = () => featureTexts().sharing.address;

/** Warns if other people and devices may be unable to reach `serverUrl()`. */
export function AddressWarning() {
  const host = () => new URL(serverUrl()).hostname;
  const isBareName = () => !/[.:]/.test(host());
  return (
    <Show when={isLoopback(host()) || isBareName() || isPrivateNetwork(host())}>
      <p class="address-warning warn small" role="note">
        <Switch fallback={texts().network(host())}>
          <Match when={isLoopback(host())}>
            {texts().local(host())} <samp>larder up --listen 0.0.0.0</samp>
          </Match>
          <Match when={isBareName()}>
            {texts().network(host())} {texts().bare(host())}
          </Match>
        </Switch>
      </p>
    </Show>
  );
}
