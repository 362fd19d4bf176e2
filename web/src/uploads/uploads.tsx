// The upload panel, which appears on every page and can be minimized to a ring in the top bar.

import { For, Index, Show, createSignal, onMount } from "solid-js";
import { Problem } from "../api/client";
import { isOnline } from "../api/events";
import { iconOf } from "../files/kinds";
import { nameOf } from "../files/paths";
import { formatDuration, formatSize } from "../format";
import { Icon } from "../components/icon";
import { attempt, showToast } from "../components/toasts";
import { findProject } from "../layout/projects";
import { coreTexts } from "../i18n";
import { ConflictDialog } from "./conflicts";
import { uploadQueue } from "./instance";
import type { InterruptedBatch } from "./interrupted";
import type { ConflictPrompt } from "./queue";
import "./uploads.css";

/** Smaller files finish too quickly to get their own row. */
const MIN_LISTED_BYTES = 2_000_000;
/** Further rejected files are only counted. */
const MAX_LISTED_REJECTED = 3;

const texts = () => coreTexts().uploads.panel;

export function Uploads() {
  const queue = uploadQueue();
  const { progress, prompts, rejected } = queue;
  const interrupted = () => queue.interrupted().filter(({ target }) => findProject(target.project));
  // The end of a session removes the stored batches, and a paused batch would not be saved again after the login.
  onMount(queue.saveBatches);

  const [isMinimized, setMinimized] = createSignal(false);
  /** The prompt whose dialog the user has closed. It can be reopened from the panel. */
  const [postponed, setPostponed] = createSignal<ConflictPrompt>();
  const isActive = () => progress().files > 0;
  const isVisible = () => isActive() || rejected().length > 0 || interrupted().length > 0;

  return (
    <>
      <Show when={isVisible() && isMinimized()}>
        <button class="btn icon" aria-label={texts().uploads} onClick={() => setMinimized(false)}>
          <Show when={rejected().length === 0} fallback={<Icon name="warning" class="warn" />}>
            <Ring fraction={progress().fraction} />
          </Show>
        </button>
      </Show>
      <Show when={isVisible() && !isMinimized()}>
        <section class="panel" aria-label={texts().uploads}>
          <Show when={isActive()}>
            <Summary onMinimize={() => setMinimized(true)} />
          </Show>
          <ul>
            <For each={interrupted()}>{(batch) => <Interrupted batch={batch} />}</For>
            <RejectedFiles maxListed={MAX_LISTED_REJECTED} />
            <For each={prompts()}>
              {(prompt) => (
                <li>
                  <Icon name="warning" class="warn" />
                  <span class="truncate">{texts().exist(prompt.conflicts.length)}</span>
                  <button class="link" onClick={() => setPostponed(undefined)}>
                    {texts().waiting}
                  </button>
                </li>
              )}
            </For>
            <ActiveFiles />
            <Show when={progress().identical > 0}>
              <li>
                <Icon name="check" class="ok" />
                <span class="truncate">{texts().fileCount(progress().identical)}</span>
                <small class="muted num">{texts().same}</small>
              </li>
            </Show>
          </ul>
        </section>
      </Show>
      <Show when={prompts().find((prompt) => prompt !== postponed())} keyed>
        {(prompt) => <ConflictDialog prompt={prompt} onPostpone={() => setPostponed(prompt)} />}
      </Show>
    </>
  );
}

/** The overall progress. Screen readers announce only the completion. */
export function Summary(props: { onMinimize?: () => void }) {
  const { isPaused, pause, progress, resume } = uploadQueue();
  const title = () =>
    progress().isDone ? texts().added(progress().added) : texts().adding(progress().files, progress().folder);
  const state = () => {
    if (!isOnline()) return texts().offline;
    if (isPaused()) return texts().paused;
    const { secondsLeft, done, isDone } = progress();
    const left = secondsLeft === undefined || isDone ? [] : [texts().left(formatDuration(secondsLeft))];
    return [texts().done(done), ...left].join(" · ");
  };
  return (
    <header>
      <div class="row">
        <h3 class="grow truncate">{title()}</h3>
        <Show when={!progress().isDone || isPaused()}>
          <button
            class="btn icon"
            aria-label={isPaused() ? texts().resume : texts().pause}
            onClick={() => (isPaused() ? resume() : pause())}
          >
            <Icon name={isPaused() ? "play" : "pause"} />
          </button>
        </Show>
        <Show when={props.onMinimize}>
          <button class="btn icon" aria-label={texts().smaller} onClick={() => props.onMinimize!()}>
            <Icon name="down" />
          </button>
        </Show>
      </div>
      <progress value={progress().fraction} aria-label={title()} />
      <div class="row small muted">
        <span class="grow">{state()}</span>
        <Show when={isOnline() && !isPaused() && progress().speed}>
          {(speed) => <span>{formatSize(speed())}/s</span>}
        </Show>
      </div>
      <span class="sr-only" role="status">
        {progress().isDone ? texts().added(progress().added) : ""}
      </span>
    </header>
  );
}

export function ActiveFiles() {
  const { progress } = uploadQueue();
  return (
    <Index each={progress().active.filter((file) => file.size >= MIN_LISTED_BYTES)}>
      {(file) => (
        <li>
          <Icon {...iconOf({ type: "file", mime_type: file().type })} />
          <span class="truncate">{nameOf(file().path)}</span>
          <small class="muted num">{texts().of(formatSize(file().sentBytes), formatSize(file().size))}</small>
          <progress value={file().sentBytes} max={file().size} aria-label={nameOf(file().path)} />
        </li>
      )}
    </Index>
  );
}

export function RejectedFiles(props: { maxListed: number }) {
  const { rejected, retryRejected, skipRejected } = uploadQueue();
  return (
    <>
      <For each={rejected().slice(0, props.maxListed)}>
        {({ path, error }) => (
          <li>
            <Icon name="warning" class="warn" />
            <span>
              <span class="truncate">{nameOf(path)}</span>
              <small class="muted">{error instanceof Problem ? error.message : texts().unreadable}</small>
            </span>
          </li>
        )}
      </For>
      <Show when={rejected().length > 0}>
        <li class="commands">
          <small class="muted grow">
            {rejected().length > props.maxListed && texts().more(rejected().length - props.maxListed)}
          </small>
          <button class="btn" onClick={skipRejected}>
            {texts().leave}
          </button>
          <button class="btn" onClick={() => attempt(retryRejected)}>
            {texts().retry}
          </button>
        </li>
      </Show>
    </>
  );
}

export function Interrupted(props: { batch: InterruptedBatch }) {
  const resume = async () => {
    if (!(await uploadQueue().resumeInterrupted(props.batch))) showToast(texts().dropAgain);
  };
  return (
    <li>
      <Icon name="pause" class="muted" />
      <span>
        {texts().interrupted(props.batch.count)}
        <small class="muted truncate">{props.batch.names.join(", ")}</small>
      </span>
      <span class="row">
        <button class="link" onClick={() => attempt(resume)}>
          {texts().continue}
        </button>
        <button
          class="btn icon"
          aria-label={texts().leave}
          onClick={() => uploadQueue().dismissInterrupted(props.batch)}
        >
          <Icon name="close" small />
        </button>
      </span>
    </li>
  );
}

function Ring(props: { fraction: number }) {
  return (
    <svg class="svg-icon ring" viewBox="0 0 24 24" aria-hidden="true">
      <circle cx="12" cy="12" r="9" />
      <circle cx="12" cy="12" r="9" pathLength="1" stroke-dasharray={`${props.fraction} 1`} />
    </svg>
  );
}
