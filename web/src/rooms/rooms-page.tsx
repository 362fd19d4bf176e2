// Rooms: hand files to people, who need no account. Guests get this page without the frame of the app.

import { For, Match, Show, Switch, createEffect, createMemo, createSignal, on, onCleanup } from "solid-js";
import { address, follow, go, to } from "../address";
import type { Problem } from "../api/call";
import { offerAdditions } from "../frame/tabs";
import { Brand } from "../parts/brand";
import { confirm } from "../parts/confirm";
import { Icon } from "../parts/icon";
import { attempt } from "../parts/messages";
import { me } from "../session/session";
import { words } from "../words";
import { Chooser, chooseCommands, takeDrops } from "./chooser";
import { Invitation, People } from "./invitation";
import { readCode, type Code } from "./keys";
import { OfferCard } from "./offer-card";
import { connection, isCreator, joinRoom, leaveRoom, room, state } from "./room";
import { isNeeded, isPreparing, openEmptyRoom } from "./sending";
import "./rooms.css";

const texts = words({
  en: {
    title: "Rooms",
    about: "Hand files of any size to people. They need no account, and nothing is stored.",
    room: (number: string) => `Room ${number}`,
    receive: "Receive",
    receiveNote: "Type the code that the sender sees. The first four letters of each word are enough.",
    code: "Code",
    join: "Enter the room",
    ask: "Or let others send to you:",
    empty: "Open an empty room",
    joining: "Entering the room …",
    preparing: "Getting ready …",
    form: "A code is a number and four words, such as 4827-apple-fox-river-stone.",
    word: (word: string) => `Codes do not have the word “${word}”. Look at it again.`,
    wrong: "No room has this code. Look at it again, or ask the sender for a new one.",
    offline: "The server cannot be reached.",
    logIn: "Log in",
    lost: "No connection. All goes on when it is back.",
    ended: "This room has ended.",
    leave: "Leave",
    end: "End the room",
    endText: "Its code stops working, and what is on its way is cancelled.",
    leaveText: "What you are sending stops.",
    offers: "Files",
    none: "Nothing is offered yet. It appears here by itself.",
  },
  de: {
    title: "Räume",
    about: "Gib Dateien jeder Größe weiter. Die anderen brauchen kein Konto, und nichts wird gespeichert.",
    room: (number) => `Raum ${number}`,
    receive: "Empfangen",
    receiveNote: "Tippe den Code, den die andere Seite sieht. Vier Buchstaben von jedem Wort reichen.",
    code: "Code",
    join: "Raum betreten",
    ask: "Oder lass dir etwas senden:",
    empty: "Leeren Raum öffnen",
    joining: "Der Raum wird betreten …",
    preparing: "Wird vorbereitet …",
    form: "Ein Code ist eine Zahl und vier Wörter, etwa 4827-apple-fox-river-stone.",
    word: (word) => `Das Wort „${word}“ kommt in Codes nicht vor. Sieh noch einmal nach.`,
    wrong: "Kein Raum hat diesen Code. Sieh noch einmal nach, oder bitte um einen neuen.",
    offline: "Der Server ist nicht erreichbar.",
    logIn: "Anmelden",
    lost: "Keine Verbindung. Alles geht weiter, sobald sie zurück ist.",
    ended: "Diesen Raum gibt es nicht mehr.",
    leave: "Verlassen",
    end: "Raum schließen",
    endText: "Sein Code gilt dann nicht mehr, und was unterwegs ist, wird abgebrochen.",
    leaveText: "Was du gerade sendest, wird abgebrochen.",
    offers: "Dateien",
    none: "Noch wird nichts angeboten. Es erscheint hier von selbst.",
  },
});

export default function RoomsPage() {
  return (
    <Show when={!me()} fallback={<Rooms />}>
      <div class="guest" onClick={follow}>
        <header class="row">
          <span class="grow">
            <Brand />
          </span>
          <a href={to()}>{texts().logIn}</a>
        </header>
        <main class="main">
          <Rooms />
        </main>
      </div>
    </Show>
  );
}

function Rooms() {
  const [typed, setTyped] = createSignal("");
  const [why, setWhy] = createSignal<string>();
  const [isJoining, setJoining] = createSignal(false);
  const isIn = () => Boolean(room()) && connection() !== "ended";
  const canSend = () => isIn() || Boolean(me());

  async function join(text: string) {
    const code = readCode(setTyped(text));
    if (typeof code === "string") return setWhy(code ? texts().word(code) : texts().form);
    setWhy(undefined);
    setJoining(true);
    await joinRoom(code).catch(({ status, message }: Problem) =>
      setWhy(status === 0 ? texts().offline : [401, 403, 404].includes(status) ? texts().wrong : message),
    );
    setJoining(false);
  }

  // The address has the code, so a reload returns to the room.
  const showAddress = () => room() && location.pathname + location.hash !== pathOf(room()!.code);
  const followRoom = () => showAddress() && go(pathOf(room()!.code), { replace: true });
  createEffect(on(room, followRoom, { defer: true }));
  createEffect(
    on(address, ({ steps: [page, number] }) => {
      if (page !== "rooms") return;
      if (!number) followRoom();
      else if (!location.hash) room()?.code.room === number ? followRoom() : setTyped(`${number}-`);
      else if (!room() || showAddress()) void join(`${number}-${location.hash.slice(1)}`);
    }),
  );
  createEffect(
    () => (document.title = `${isIn() ? texts().room(room()!.code.room) : texts().title} · Larder`),
  );
  offerAdditions(() => chooseCommands());
  onCleanup(takeDrops(canSend));

  return (
    <>
      <header class="head">
        <div class="row">
          <h1 class="grow">{isIn() ? texts().room(room()!.code.room) : texts().title}</h1>
          <Show when={isIn()}>
            <LeaveButton />
          </Show>
        </div>
        <Show when={!isIn() && me()}>
          <p class="dim">{texts().about}</p>
        </Show>
      </header>
      <div class="body rooms">
        <Show when={room() && (connection() === "lost" || connection() === "ended")}>
          <p class="strip-msg" role="status">
            <Icon name={isIn() ? "offline" : "warning"} />
            {isIn() ? texts().lost : texts().ended}
          </p>
        </Show>
        <Switch>
          <Match when={isIn()}>
            <Inside />
          </Match>
          <Match when={isPreparing() || (isJoining() && location.hash)}>
            <Busy text={isJoining() ? texts().joining : texts().preparing} />
          </Match>
          <Match when={true}>
            <div class="room" classList={{ alone: !me() }}>
              <Show when={me()}>
                <Chooser isLarge />
              </Show>
              <CodeForm typed={typed()} why={why()} isBusy={isJoining()} onSend={join} />
            </div>
          </Match>
        </Switch>
      </div>
    </>
  );
}

function pathOf(code: Code): string {
  return `${to("rooms", code.room)}#${code.words.join("-")}`;
}

function Busy(props: { text: string }) {
  return (
    <p class="busy dim" role="status">
      <span class="pulse" />
      {props.text}
    </p>
  );
}

function CodeForm(props: { typed: string; why?: string; isBusy: boolean; onSend: (text: string) => void }) {
  let field!: HTMLInputElement;
  return (
    <form class="card pad stack" onSubmit={(event) => (event.preventDefault(), props.onSend(field.value))}>
      <h2>{texts().receive}</h2>
      <p class="dim">{texts().receiveNote}</p>
      <input
        ref={(own) => ((field = own), me() || requestAnimationFrame(() => own.focus()))}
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
      <p class="bad small" role="alert" hidden={!props.why}>
        {props.why}
      </p>
      <button class="btn wide" classList={{ cta: !me() }} disabled={props.isBusy}>
        {props.isBusy ? texts().joining : texts().join}
      </button>
      <Show when={me()}>
        <p class="dim">{texts().ask}</p>
        <button class="btn wide" type="button" onClick={openEmptyRoom}>
          {texts().empty}
        </button>
      </Show>
    </form>
  );
}

function Inside() {
  const offers = createMemo(() => [...new Set(state.transfers.map((one) => one.offer_id))].reverse());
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
        <People />
      </section>
      <Invitation />
    </div>
  );
}

function LeaveButton() {
  const ends = () => isCreator(room()!);
  const name = () => (ends() ? texts().end : texts().leave);
  async function run() {
    const left = leaveRoom(ends());
    go(to("rooms"), { replace: true });
    await left;
  }
  function ask() {
    if (!ends() && !isNeeded()) return attempt(run);
    const text = ends() ? texts().endText : texts().leaveText;
    confirm({ title: name(), text, button: name(), isDangerous: true, run });
  }
  return (
    <button class="btn" onClick={ask}>
      {name()}
    </button>
  );
}
