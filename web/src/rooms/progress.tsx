// How far one transfer is, and for whom it waits. Both ends can pause and cancel it.

import { Show } from "solid-js";
import { visible } from "../files/paths";
import { duration, size } from "../format";
import { Icon } from "../parts/icon";
import { attempt } from "../parts/messages";
import { Face } from "../people/face";
import { words } from "../words";
import { isArriving } from "./direct/receiver";
import type { Transfer } from "./messages";
import { download } from "./receiving";
import { callRoom, isOver, participant, room } from "./room";

const texts = words({
  en: {
    gone: "a participant who has left",
    waiting: (name: string) => `Waiting for ${name}`,
    stopped: "The download has stopped",
    stoppedHint: "“Resume” in your browser’s list of downloads goes on where it was.",
    again: "Download again",
    starting: "Starting …",
    sending: "Sending",
    receiving: "Receiving",
    paused: "Paused",
    checking: "Checking …",
    sent: "Has arrived",
    received: "It is in your downloads",
    failed: "Failed",
    cancelled: "Cancelled",
    rejected: "Declined",
    of: (done: string, all: string) => `${done} of ${all}`,
    left: (time: string) => `${time} left`,
    pause: "Pause",
    resume: "Resume",
    cancel: "Cancel",
  },
  de: {
    gone: "jemandem, der gegangen ist",
    waiting: (name) => `Wartet auf ${name}`,
    stopped: "Der Download steht",
    stoppedHint: "„Fortsetzen“ in der Download-Liste deines Browsers macht dort weiter, wo er war.",
    again: "Neu herunterladen",
    starting: "Beginnt …",
    sending: "Wird gesendet",
    receiving: "Wird empfangen",
    paused: "Angehalten",
    checking: "Wird geprüft …",
    sent: "Ist angekommen",
    received: "Liegt in deinen Downloads",
    failed: "Fehlgeschlagen",
    cancelled: "Abgebrochen",
    rejected: "Abgelehnt",
    of: (done, all) => `${done} von ${all}`,
    left: (time) => `noch ${time}`,
    pause: "Anhalten",
    resume: "Fortsetzen",
    cancel: "Abbrechen",
  },
});

/** The server forgets participants who have left, but their transfers stay on the page. */
const names = new Map<string | null, string>();

/** Returns the name of a participant, which cannot turn the text around it. */
export function nameOf(id: string | null): string {
  const name = participant(id)?.name;
  if (name) names.set(id, visible(name));
  return names.get(id) ?? texts().gone;
}

export function Progress(props: { transfer: Transfer }) {
  const own = () => props.transfer;
  const isReceiver = () => own().receiver_id === room()?.self;
  const isStopped = () =>
    isReceiver() && !isOver(own()) && own().waiting_for === own().receiver_id && !isArriving(own());
  const isChecked = () => (!own().verifies || own().verified) && !isArriving(own());
  const isDone = () => own().status === "completed" && isChecked();
  /** A partial file in this browser outlasts a timeout. */
  const isKept = () => own().lapsed && isArriving(own());
  const isPaused = () => own().status === "paused" && own().waiting_for !== own().receiver_id;
  const isMoving = () => own().status === "active" && own().speed_bytes_per_s > 0;

  function said(): string {
    const { status, accepted, waiting_for, receiver_id } = own();
    if (status === "completed" && !isChecked()) return texts().checking;
    if (status === "completed" && !isReceiver()) return texts().sent;
    if (status === "completed") return texts().received;
    if (isKept() && status === "cancelled") return texts().waiting(nameOf(own().sender_id));
    if (status === "failed" || status === "cancelled" || status === "rejected") return texts()[status];
    if (isStopped()) return texts().stopped;
    if (isPaused()) return texts().paused;
    if (waiting_for || !accepted) return texts().waiting(nameOf(waiting_for ?? receiver_id));
    if (status === "active") return isReceiver() ? texts().receiving : texts().sending;
    return texts().starting;
  }

  const numbers = () => [
    texts().of(size(own().bytes_transferred), size(own().file_size)),
    isMoving() && `${size(own().speed_bytes_per_s)}/s`,
    isMoving() && own().eta_seconds != null && texts().left(duration(own().eta_seconds!)),
  ];
  const change = (method: string, ...steps: string[]) =>
    attempt(() => callRoom(method, [own().transfer_id, ...steps]));

  return (
    <div class="receiver" role="group" aria-label={nameOf(own().receiver_id)}>
      <div class="row">
        <Show when={!isReceiver()}>
          <Face user={nameOf(own().receiver_id)} />
          <bdi class="clip strong">{nameOf(own().receiver_id)}</bdi>
        </Show>
        <span class="row said" classList={{ ok: isDone(), bad: own().status === "failed" }} role="status">
          <Show when={isDone()}>
            <Icon name="check" />
          </Show>
          {said()}
        </span>
        <Show when={own().accepted && !isOver(own())}>
          <button
            class="btn icon"
            aria-label={isPaused() ? texts().resume : texts().pause}
            onClick={() => change("POST", isPaused() ? "resume" : "pause")}
          >
            <Icon name={isPaused() ? "play" : "pause"} />
          </button>
        </Show>
        <Show when={!isOver(own()) || isKept()}>
          <button class="btn icon" aria-label={texts().cancel} onClick={() => change("DELETE")}>
            <Icon name="close" />
          </button>
        </Show>
      </div>
      <Show when={own().accepted && !isOver(own())}>
        <progress
          classList={{ still: own().status !== "active" }}
          max={100}
          value={own().progress_percent}
          aria-label={visible(own().filename)}
        />
        <p class="row dim small">
          <span class="grow">{numbers().filter(Boolean).join(" · ")}</span>
          {Math.floor(own().progress_percent)} %
        </p>
      </Show>
      <Show when={isOver(own()) && own().error}>
        <p class="dim small">{visible(own().error!)}</p>
      </Show>
      <Show when={isStopped()}>
        <p class="row wrap">
          <span class="grow dim small own-row">{texts().stoppedHint}</span>
          <button class="btn" onClick={() => download(own())}>
            {texts().again}
          </button>
        </p>
      </Show>
    </div>
  );
}
