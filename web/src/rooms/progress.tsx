// The progress and status of one transfer. Both sides can pause and cancel it.

import { Show } from "solid-js";
import { displayName } from "../files/paths";
import { formatDuration, formatSize } from "../format";
import { Icon } from "../components/icon";
import { attempt } from "../components/toasts";
import { Avatar } from "../people/avatar";
import { featureTexts } from "../i18n/features";
import { rooms } from "./instance";
import { isFinished, type Transfer } from "./messages";

const texts = () => featureTexts().rooms.progress;

/** The server forgets participants who have left, but their transfers stay on the page. */
const names = new Map<string | null, string>();

/** Returns a participant's name, without control characters that could reorder the surrounding text. */
export function participantName(id: string | null): string {
  const name = rooms().client.participant(id)?.name;
  if (name) names.set(id, displayName(name));
  return names.get(id) ?? texts().gone;
}

export function Progress(props: { transfer: Transfer }) {
  const { api, room } = rooms().client;
  const { isReceiving } = rooms().directReceiver;
  const transfer = () => props.transfer;
  const isReceiver = () => transfer().receiver_id === room()?.self;
  const isStopped = () =>
    isReceiver() &&
    !isFinished(transfer()) &&
    transfer().waiting_for === transfer().receiver_id &&
    !isReceiving(transfer());
  const isVerified = () => (!transfer().verifies || transfer().verified) && !isReceiving(transfer());
  const isDone = () => transfer().status === "completed" && isVerified();
  /** A timed-out transfer can resume if this browser still has its partial file. */
  const isResumable = () => transfer().timed_out && isReceiving(transfer());
  const isPaused = () => transfer().status === "paused" && transfer().waiting_for !== transfer().receiver_id;
  const isMoving = () => transfer().status === "active" && transfer().speed_bytes_per_s > 0;

  function statusText(): string {
    const { status, accepted, waiting_for, receiver_id } = transfer();
    if (status === "completed" && !isVerified()) return texts().checking;
    if (status === "completed" && !isReceiver()) return texts().sent;
    if (status === "completed") return texts().received;
    if (isResumable() && status === "cancelled")
      return texts().waiting(participantName(transfer().sender_id));
    if (status === "failed" || status === "cancelled" || status === "rejected") return texts()[status];
    if (isStopped()) return texts().stopped;
    if (isPaused()) return texts().paused;
    if (waiting_for || !accepted) return texts().waiting(participantName(waiting_for ?? receiver_id));
    if (status === "active") return isReceiver() ? texts().receiving : texts().sending;
    return texts().starting;
  }

  const numbers = () => [
    texts().of(formatSize(transfer().bytes_transferred), formatSize(transfer().file_size)),
    isMoving() && `${formatSize(transfer().speed_bytes_per_s)}/s`,
    isMoving() && transfer().eta_seconds != null && texts().left(formatDuration(transfer().eta_seconds!)),
  ];
  const run = (action: "pause" | "resume" | "cancel") =>
    attempt(() => api[action](room()!, transfer().transfer_id));

  return (
    <div class="receiver" role="group" aria-label={participantName(transfer().receiver_id)}>
      <div class="row">
        <Show when={!isReceiver()}>
          <Avatar user={participantName(transfer().receiver_id)} />
          <bdi class="truncate strong">{participantName(transfer().receiver_id)}</bdi>
        </Show>
        <span
          class="row said"
          classList={{ ok: isDone(), danger: transfer().status === "failed" }}
          role="status"
        >
          <Show when={isDone()}>
            <Icon name="check" />
          </Show>
          {statusText()}
        </span>
        <Show when={transfer().accepted && !isFinished(transfer())}>
          <button
            class="btn icon"
            aria-label={isPaused() ? texts().resume : texts().pause}
            onClick={() => run(isPaused() ? "resume" : "pause")}
          >
            <Icon name={isPaused() ? "play" : "pause"} />
          </button>
        </Show>
        <Show when={!isFinished(transfer()) || isResumable()}>
          <button class="btn icon" aria-label={texts().cancel} onClick={() => run("cancel")}>
            <Icon name="close" />
          </button>
        </Show>
      </div>
      <Show when={transfer().accepted && !isFinished(transfer())}>
        <progress
          classList={{ still: transfer().status !== "active" }}
          max={100}
          value={transfer().progress_percent}
          aria-label={displayName(transfer().filename)}
        />
        <p class="row muted small">
          <span class="grow">{numbers().filter(Boolean).join(" · ")}</span>
          {Math.floor(transfer().progress_percent)} %
        </p>
      </Show>
      <Show when={isFinished(transfer()) && transfer().error}>
        <p class="muted small">{displayName(transfer().error!)}</p>
      </Show>
      <Show when={isStopped()}>
        <p class="row wrap">
          <span class="grow muted small fill-row">{texts().stoppedHint}</span>
          <button class="btn" onClick={() => api.download(transfer())}>
            {texts().retry}
          </button>
        </p>
      </Show>
    </div>
  );
}
