// This tab's room logic, connected to the server and the browser.

import { createRoot } from "solid-js";
import { showToast, showError } from "../components/toasts";
import { hasSession } from "../session/session";
import { withRetry } from "../uploads/retry";
import { roomApi } from "./api";
import { createRoomClient } from "./client";
import { readChannel } from "./direct/channel";
import { partialFiles, startCleanup } from "./direct/partial-files";
import { createDirectReceiver } from "./direct/receiver";
import { createRouteLog } from "./direct/routes";
import { startDirectSender } from "./direct/sender";
import { deriveKeys } from "./keys";
import { respondToOtherTabs } from "./other-tabs";
import { hasParcel, isUploadingParcel } from "./parcel";
import { createReceiver } from "./receiver";
import { createSender } from "./sender";
import { keepAwakeWhile } from "./wake-lock";

let instance: ReturnType<typeof start> | undefined;

/** Returns the room logic, and starts it on first use. It outlives the component that first uses it. */
export function rooms() {
  return (instance ??= createRoot(start, null));
}

function start() {
  const client = createRoomClient({
    api: roomApi,
    retry: withRetry,
    deriveKeys,
    isLoggedIn: hasSession,
    tabStorage: sessionStorage,
    browserStorage: localStorage,
    defaultGuestName:
      navigator.userAgent.match(/iPhone|iPad|Android|Windows|Mac|Linux(?!; Android)/)?.[0] ?? "",
  });
  const routes = createRouteLog(sessionStorage);
  const sender = createSender({ client, hasParcel, onError: showError });
  startDirectSender({ client, sender, routes });
  const directReceiver = createDirectReceiver({
    client,
    routes,
    partialFiles,
    readChannel,
    hasWebRtc: "RTCPeerConnection" in window,
    onNotice: showToast,
    onError: showError,
  });
  const receiver = createReceiver({ client, receiveDirectly: directReceiver.receive });

  startCleanup();
  respondToOtherTabs((offerId) => Boolean(sender.offeredContent(offerId)));
  keepAwakeWhile(() => sender.isNeeded() || directReceiver.isBusy());
  addEventListener("offline", client.handleOffline);
  addEventListener("beforeunload", (event) => {
    if (sender.isNeeded() || isUploadingParcel()) event.preventDefault();
  });
  return { client, sender, receiver, directReceiver, routes };
}
