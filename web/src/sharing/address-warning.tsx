import { Show } from "solid-js";
import { featureTexts } from "../i18n/features";
import { isLoopback, serverUrl } from "./address";
import "./address-warning.css";

const texts = () => featureTexts().sharing.address;

/** Warns if other people and devices may be unable to reach `serverUrl()`. */
export function AddressWarning() {
  const host = () => new URL(serverUrl()).hostname;
  return (
    <Show when={isLoopback(host()) || !/[.:]/.test(host())}>
      <p class="address-warning warn small" role="note">
        <Show when={isLoopback(host())} fallback={texts().bare(host())}>
          {texts().local(host())} <samp>larder up --listen 0.0.0.0</samp>
        </Show>
      </p>
    </Show>
  );
}
