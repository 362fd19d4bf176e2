// What people see of uploads on every page: a panel, or a ring in the top bar, and the question about files
// that exist already.

import { For, Index, Show, createSignal } from "solid-js";
import { Problem } from "../api/call";
import { isOnline } from "../api/events";
import { iconOf } from "../files/kinds";
import { nameOf } from "../files/paths";
import { duration, number, size } from "../format";
import { Icon } from "../parts/icon";
import { attempt, report } from "../parts/messages";
import { words } from "../words";
import { Conflicts } from "./conflicts";
import type { LeftFiles } from "./left";
import {
  dismiss,
  goOn,
  interrupted,
  isPaused,
  pause,
  progress,
  questions,
  refused,
  resume,
  settleRefused,
  type Question,
} from "./queue";
import "./uploads.css";

/** Smaller files are sent too fast for a line of their own. */
const shownMin = 2_000_000;
/** More refused files are only counted. */
const refusedMax = 3;

const texts = words({
  en: {
    uploads: "Uploads",
    adding: (n: number, folder?: string) => `Adding ${files(n)}${folder ? ` to ${folder}` : ""}`,
    added: (n: number) => (n > 0 ? `Added ${files(n)}` : "Nothing new to add"),
    done: (n: number) => `${number(n)} done`,
    left: (time: string) => `${time} left`,
    paused: "Paused",
    offline: "No connection. Goes on when it is back.",
    pause: "Pause",
    goOn: "Go on",
    smaller: "Make smaller",
    of: (sent: string, all: string) => `${sent} of ${all}`,
    same: "Already here, 0 B sent",
    waiting: "Waiting for you",
    exist: (n: number) => `${files(n)} exist already`,
    more: (n: number) => `${number(n)} more`,
    again: "Try again",
    leave: "Leave out",
    unreadable: "It has changed, or cannot be read. Add it again.",
    interrupted: (n: number) =>
      n === 1 ? "1 upload was interrupted" : `${number(n)} uploads were interrupted`,
    continue: "Continue",
    dropAgain: "Drop the same folder again to continue.",
  },
  de: {
    uploads: "Uploads",
    adding: (n, folder) =>
      `${files(n)} ${n === 1 ? "kommt" : "kommen"}${folder ? ` nach ${folder}` : " dazu"}`,
    added: (n) => (n > 0 ? `${files(n)} hinzugefügt` : "Nichts Neues dabei"),
    done: (n) => `${number(n)} fertig`,
    left: (time) => `noch ${time}`,
    paused: "Angehalten",
    offline: "Keine Verbindung. Geht danach weiter.",
    pause: "Anhalten",
    goOn: "Weiter",
    smaller: "Verkleinern",
    of: (sent, all) => `${sent} von ${all}`,
    same: "Schon da, 0 B gesendet",
    waiting: "Wartet auf dich",
    exist: (n) => `${files(n)} gibt es schon`,
    more: (n) => `${number(n)} weitere`,
    again: "Noch einmal",
    leave: "Weglassen",
    unreadable: "Sie wurde geändert oder ist nicht lesbar. Füge sie noch einmal hinzu.",
    interrupted: (n) =>
      n === 1 ? "1 Upload wurde unterbrochen" : `${number(n)} Uploads wurden unterbrochen`,
    continue: "Fortsetzen",
    dropAgain: "Ziehe denselben Ordner noch einmal hierher.",
  },
});

const units = words({
  en: { file: "1 file", files: (n: number) => `${number(n)} files` },
  de: { file: "1 Datei", files: (n) => `${number(n)} Dateien` },
});

function files(n: number): string {
  return n === 1 ? units().file : units().files(n);
}

export function Uploads() {
  const [isSmall, setSmall] = createSignal(false);
  /** The question that waits in the panel. */
  const [postponed, setPostponed] = createSignal<Question>();
  const isActive = () => progress().files > 0;
  const isNeeded = () => isActive() || refused().length > 0 || interrupted().length > 0;

  return (
    <>
      <Show when={isNeeded() && isSmall()}>
        <button class="btn icon" aria-label={texts().uploads} onClick={() => setSmall(false)}>
          <Show when={refused().length === 0} fallback={<Icon name="warning" class="warn" />}>
            <Ring part={progress().part} />
          </Show>
        </button>
      </Show>
      <Show when={isNeeded() && !isSmall()}>
        <section class="panel" aria-label={texts().uploads}>
          <Show when={isActive()}>
            <Summary onShrink={() => setSmall(true)} />
          </Show>
          <ul>
            <For each={interrupted()}>{(left) => <Interrupted left={left} />}</For>
            <Refused />
            <For each={questions()}>
              {(question) => (
                <li>
                  <Icon name="warning" class="warn" />
                  <span class="clip">{texts().exist(question.conflicts.length)}</span>
                  <button class="link" onClick={() => setPostponed(undefined)}>
                    {texts().waiting}
                  </button>
                </li>
              )}
            </For>
            <Index each={progress().active.filter((file) => file.size >= shownMin)}>
              {(file) => (
                <li>
                  <Icon {...iconOf({ type: "file", mime_type: file().type })} />
                  <span class="clip">{nameOf(file().path)}</span>
                  <small class="dim num">{texts().of(size(file().bytes), size(file().size))}</small>
                  <progress value={file().bytes} max={file().size} aria-label={nameOf(file().path)} />
                </li>
              )}
            </Index>
            <Show when={progress().same > 0}>
              <li>
                <Icon name="check" class="ok" />
                <span class="clip">{files(progress().same)}</span>
                <small class="dim num">{texts().same}</small>
              </li>
            </Show>
          </ul>
        </section>
      </Show>
      <Show when={questions().find((question) => question !== postponed())} keyed>
        {(question) => <Conflicts question={question} onPostpone={() => setPostponed(question)} />}
      </Show>
    </>
  );
}

/** How far all uploads are. Screen readers announce the end only. */
function Summary(props: { onShrink: () => void }) {
  const title = () =>
    progress().isDone ? texts().added(progress().added) : texts().adding(progress().files, progress().folder);
  const state = () => {
    if (!isOnline()) return texts().offline;
    if (isPaused()) return texts().paused;
    const { secondsLeft, done, isDone } = progress();
    const left = secondsLeft === undefined || isDone ? [] : [texts().left(duration(secondsLeft))];
    return [texts().done(done), ...left].join(" · ");
  };
  return (
    <header>
      <div class="row">
        <h3 class="grow clip">{title()}</h3>
        <Show when={!progress().isDone || isPaused()}>
          <button
            class="btn icon"
            aria-label={isPaused() ? texts().goOn : texts().pause}
            onClick={() => (isPaused() ? goOn() : pause())}
          >
            <Icon name={isPaused() ? "play" : "pause"} />
          </button>
        </Show>
        <button class="btn icon" aria-label={texts().smaller} onClick={() => props.onShrink()}>
          <Icon name="down" />
        </button>
      </div>
      <progress value={progress().part} aria-label={title()} />
      <div class="row small dim">
        <span class="grow clip">{state()}</span>
        <Show when={!isPaused() && progress().speed}>{(speed) => <span>{size(speed())}/s</span>}</Show>
      </div>
      <span class="spoken" role="status">
        {progress().isDone ? texts().added(progress().added) : ""}
      </span>
    </header>
  );
}

function Refused() {
  return (
    <>
      <For each={refused().slice(0, refusedMax)}>
        {({ path, problem }) => (
          <li>
            <Icon name="warning" class="warn" />
            <span>
              <span class="clip">{nameOf(path)}</span>
              <small class="dim">{problem instanceof Problem ? problem.message : texts().unreadable}</small>
            </span>
          </li>
        )}
      </For>
      <Show when={refused().length > 0}>
        <li class="commands">
          <small class="dim grow">
            {refused().length > refusedMax && texts().more(refused().length - refusedMax)}
          </small>
          <button class="btn" onClick={() => attempt(() => settleRefused(false))}>
            {texts().leave}
          </button>
          <button class="btn" onClick={() => attempt(() => settleRefused(true))}>
            {texts().again}
          </button>
        </li>
      </Show>
    </>
  );
}

function Interrupted(props: { left: LeftFiles }) {
  const goOn = async () => {
    if (!(await resume(props.left))) report(texts().dropAgain);
  };
  return (
    <li>
      <Icon name="pause" class="dim" />
      <span>
        {texts().interrupted(props.left.count)}
        <small class="dim clip">{props.left.names.join(", ")}</small>
      </span>
      <span class="row">
        <button class="link" onClick={() => attempt(goOn)}>
          {texts().continue}
        </button>
        <button class="btn icon" aria-label={texts().leave} onClick={() => dismiss(props.left)}>
          <Icon name="close" small />
        </button>
      </span>
    </li>
  );
}

function Ring(props: { part: number }) {
  return (
    <svg class="i ring" viewBox="0 0 24 24" aria-hidden="true">
      <circle cx="12" cy="12" r="9" />
      <circle cx="12" cy="12" r="9" pathLength="1" stroke-dasharray={`${props.part} 1`} />
    </svg>
  );
}
