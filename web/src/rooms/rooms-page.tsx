// Rooms transfer files between people, who need no account. Guests see this page without the app's navigation.

import { For, Match, Show, Switch, createEffect, createMemo, createSignal, on, onCleanup } from "solid-js";
import { route, handleLinkClick, navigate, pageUrl } from "../router";
import type { Problem } from "../api/client";
import { provideAddCommands } from "../layout/tab-bar";
import { Brand } from "../components/brand";
import { confirm } from "../components/confirm";
import { Icon } from "../components/icon";
import { attempt } from "../components/toasts";
import { me } from "../session/session";
import { featureTexts } from "../i18n/features";
import { rooms } from "./instance";
import { Chooser, chooseCommands, acceptDrops } from "./chooser";
import { Invitation, Participants } from "./invitation";
import { parseCode, type Code } from "./keys";
import { OfferCard } from "./offer-card";
import "./rooms.css";

const texts = () => featureTexts().rooms.page;

export default function RoomsPage() {
  return (
    <Show when={!me()} fallback={<Rooms />}>
      <div class="guest" onClick={handleLinkClick}>
        <header class="row">
          <span class="grow">
            <Brand />
          </span>
          <a href={pageUrl()}>{texts().logIn}</a>
        </header>
        <main class="main">
          <Rooms />
        </main>
      </div>
    </Show>
  );
}

function Rooms() {
  const { connection, join, room } = rooms().client;
  const { isPreparing } = rooms().sender;
  const [typed, setTyped] = createSignal("");
  const [failure, setFailure] = createSignal<string>();
  const [isJoining, setJoining] = createSignal(false);
  const isInRoom = () => Boolean(room()) && connection() !== "closed";
  const canSend = () => isInRoom() || Boolean(me());

  async function submitCode(text: string) {
    const code = parseCode(setTyped(text));
    if (typeof code === "string") return setFailure(code ? texts().word(code) : texts().form);
    setFailure(undefined);
    setJoining(true);
    await join(code).catch(({ status, message }: Problem) =>
      setFailure(status === 0 ? texts().offline : [401, 403, 404].includes(status) ? texts().wrong : message),
    );
    setJoining(false);
  }

  // The URL contains the code, so that a reload rejoins the room.
  const isUrlOutdated = () => room() && location.pathname + location.hash !== pathOf(room()!.code);
  const syncUrl = () => isUrlOutdated() && navigate(pathOf(room()!.code), { replace: true });
  createEffect(on(room, syncUrl, { defer: true }));
  createEffect(
    on(route, ({ segments: [page, number] }) => {
      if (page !== "rooms") return;
      if (!number) syncUrl();
      else if (!location.hash && room()?.code.room === number) syncUrl();
      else if (!location.hash) setTyped(`${number}-`);
      else if (!room() || isUrlOutdated()) void submitCode(`${number}-${location.hash.slice(1)}`);
    }),
  );
  createEffect(
    () => (document.title = `${isInRoom() ? texts().room(room()!.code.room) : texts().title} · Larder`),
  );
  provideAddCommands(() => chooseCommands());
  onCleanup(acceptDrops(canSend));

  return (
    <>
      <header class="page-header">
        <div class="row">
          <h1 class="grow">{isInRoom() ? texts().room(room()!.code.room) : texts().title}</h1>
          <Show when={isInRoom()}>
            <LeaveButton />
          </Show>
        </div>
        <Show when={!isInRoom() && me()}>
          <p class="muted">{texts().about}</p>
        </Show>
      </header>
      <div class="body rooms">
        <Show when={room() && (connection() === "lost" || connection() === "closed")}>
          <p class="banner" role="status">
            <Icon name={isInRoom() ? "offline" : "warning"} />
            {isInRoom() ? texts().lost : texts().ended}
          </p>
        </Show>
        <Switch>
          <Match when={isInRoom()}>
            <RoomContent />
          </Match>
          <Match when={isPreparing() || (isJoining() && location.hash)}>
            <Busy text={isJoining() ? texts().joining : texts().preparing} />
          </Match>
          <Match when={true}>
            <div class="room" classList={{ alone: !me() }}>
              <Show when={me()}>
                <Chooser isLarge />
              </Show>
              <CodeForm typed={typed()} failure={failure()} isBusy={isJoining()} onSend={submitCode} />
            </div>
          </Match>
        </Switch>
      </div>
    </>
  );
}

function pathOf(code: Code): string {
  return `${pageUrl("rooms", code.room)}#${code.words.join("-")}`;
}

function Busy(props: { text: string }) {
  return (
    <p class="busy muted" role="status">
      <span class="pulse" />
      {props.text}
    </p>
  );
}

function CodeForm(props: {
  typed: string;
  failure?: string;
  isBusy: boolean;
  onSend: (text: string) => void;
}) {
  let field!: HTMLInputElement;
  return (
    <form class="card pad stack" onSubmit={(event) => (event.preventDefault(), props.onSend(field.value))}>
      <h2>{texts().receive}</h2>
      <p class="muted">{texts().receiveNote}</p>
      <input
        ref={(input) => ((field = input), me() || requestAnimationFrame(() => input.focus()))}
        class="input typed"
        aria-label={texts().code}
        placeholder="4827-apple-fox-river-stone"
        value={props.typed}
        autocomplete="off"
        autocapitalize="none"
        spellcheck={false}
        enterkeyhint="go"
        required
      />
      <p class="danger small" role="alert" hidden={!props.failure}>
        {props.failure}
      </p>
      <button class="btn wide" classList={{ cta: !me() }} disabled={props.isBusy}>
        {props.isBusy ? texts().joining : texts().join}
      </button>
      <Show when={me()}>
        <p class="muted">{texts().ask}</p>
        <button class="btn wide" type="button" onClick={() => rooms().sender.createEmptyRoom()}>
          {texts().empty}
        </button>
      </Show>
    </form>
  );
}

function RoomContent() {
  const { connection, state } = rooms().client;
  const { isPreparing } = rooms().sender;
  const offers = createMemo(() =>
    [...new Set(state.transfers.map((transfer) => transfer.offer_id))].reverse(),
  );
  return (
    <div class="room" classList={{ lonely: state.participants.length < 2 }}>
      <section class="stack" aria-label={texts().offers}>
        <Show when={isPreparing()}>
          <Busy text={texts().preparing} />
        </Show>
        <For each={offers()}>{(id) => <OfferCard id={id} />}</For>
        <Show when={offers().length === 0 && connection() === "open" && !isPreparing()}>
          <Busy text={texts().none} />
        </Show>
        <Chooser />
        <Participants />
      </section>
      <Invitation />
    </div>
  );
}

function LeaveButton() {
  const { client, sender } = rooms();
  const closesRoom = () => client.isCreator(client.room()!);
  const name = () => (closesRoom() ? texts().end : texts().leave);
  async function run() {
    const leaving = client.leave({ close: closesRoom() });
    navigate(pageUrl("rooms"), { replace: true });
    await leaving;
  }
  function confirmAndLeave() {
    if (!closesRoom() && !sender.isNeeded()) return attempt(run);
    const text = closesRoom() ? texts().endText : texts().leaveText;
    confirm({ title: name(), text, confirmLabel: name(), isDangerous: true, run });
  }
  return (
    <button class="btn" onClick={confirmAndLeave}>
      {name()}
    </button>
  );
}
