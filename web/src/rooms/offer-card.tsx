// One offer: what it is, what its receiver or its sender can do with it, and who could read it.

import { For, Show, createMemo, createResource, createSignal } from "solid-js";
import { iconOf } from "../files/kinds";
import { visible } from "../files/paths";
import { number, size } from "../format";
import { Icon } from "../parts/icon";
import { attempt } from "../parts/messages";
import { me } from "../session/session";
import { chooseSource } from "../uploads/add";
import { words } from "../words";
import { isArriving } from "./direct/receiver";
import { isDirect } from "./direct/ways";
import type { OfferedFile, Transfer } from "./messages";
import { Parcel, hasParcel } from "./parcel";
import { Progress, nameOf } from "./progress";
import { accept, inspect } from "./receiving";
import { callRoom, isOver, participant, room, state } from "./room";
import { isPreparing, offerFiles, offered } from "./sending";

/** How many files of a folder are named. */
const listedMax = 100;

const texts = words({
  en: {
    files: (n: number) => (n === 1 ? "1 item" : `${number(n)} items`),
    from: (name: string) => `from ${name}`,
    to: (name: string) => `for ${name}`,
    all: "for all",
    list: "Show the files",
    more: (n: number) => `and ${number(n)} more`,
    download: "Download",
    zip: "Download as zip",
    reject: "Decline",
    withdraw: (name: string) => `Stop offering ${name}`,
    withdrawn: "No longer offered",
    waiting: "Waiting for a receiver. Keep this page open.",
    again: "This page was loaded again. Choose the same once more, and it goes on where it was.",
    choose: "Choose it again",
    chooseFiles: "Choose files",
    chooseFolder: "Choose a folder",
    unsigned: "This offer is not signed with the code. The server could have made it up.",
    forged: "This offer was changed on its way. Ask the sender to send it again.",
    relay: "It passes the server, which stores nothing. The server’s operator could read it.",
    direct: "It goes straight from browser to browser, encrypted. It does not pass the server.",
    keepOpen: "Keep this page open.",
    plain: "Without HTTPS, so could others in the network.",
  },
  de: {
    files: (n) => (n === 1 ? "1 Element" : `${number(n)} Elemente`),
    from: (name) => `von ${name}`,
    to: (name) => `für ${name}`,
    all: "für alle",
    list: "Dateien zeigen",
    more: (n) => `und ${number(n)} weitere`,
    download: "Herunterladen",
    zip: "Als Zip herunterladen",
    reject: "Ablehnen",
    withdraw: (name) => `${name} nicht mehr anbieten`,
    withdrawn: "Wird nicht mehr angeboten",
    waiting: "Wartet, bis es jemand annimmt. Lass diese Seite offen.",
    again: "Diese Seite wurde neu geladen. Wähle dasselbe noch einmal, dann geht es weiter.",
    choose: "Noch einmal wählen",
    chooseFiles: "Dateien wählen",
    chooseFolder: "Ordner wählen",
    unsigned: "Dieses Angebot ist nicht mit dem Code signiert. Der Server könnte es erfunden haben.",
    forged: "Dieses Angebot wurde unterwegs verändert. Bitte darum, es noch einmal zu senden.",
    relay: "Es geht über den Server, der nichts speichert. Wer ihn betreibt, könnte es lesen.",
    direct: "Es geht verschlüsselt direkt von Browser zu Browser, nicht über den Server.",
    keepOpen: "Lass diese Seite offen.",
    plain: "Ohne HTTPS könnten das auch andere im Netz.",
  },
});

interface OfferProps {
  offer: Transfer;
  /** The transfers of the receivers who have answered, or of the one for whom it is. */
  answers: Transfer[];
}

export function OfferCard(props: { id: string }) {
  const transfers = createMemo(() => state.transfers.filter((one) => one.offer_id === props.id));
  const answers = () => transfers().filter((one) => one.receiver_id);
  // It keeps the last one while the card goes away.
  const offer = createMemo<Transfer>(
    (last) => transfers().find((one) => !one.receiver_id) ?? transfers()[0] ?? last!,
  );
  const isOwn = () => offer().sender_id === room()?.self;
  const name = () => visible(offer().filename);
  const icon = () => iconOf({ type: offer().file_count ? "folder" : "file", mime_type: offer().mime_type });
  const party = () => {
    if (!isOwn()) return texts().from(nameOf(offer().sender_id));
    return offer().receiver_id ? texts().to(nameOf(offer().receiver_id)) : texts().all;
  };
  const facts = () => [
    offer().file_count && texts().files(offer().file_count),
    size(offer().file_size),
    party(),
  ];
  const readers = () => {
    const accepted = answers().filter((one) => one.accepted);
    if (accepted.length > 0 && accepted.every(isDirect)) return texts().direct;
    return texts().relay;
  };
  const withdraw = () => attempt(() => callRoom("DELETE", [offer().transfer_id]));
  return (
    <article class="card offer" aria-label={name()} tabindex="-1">
      <header>
        <span class="badge">
          <Icon {...icon()} />
        </span>
        <div class="grow">
          <h2>{name()}</h2>
          <p class="dim">{facts().filter(Boolean).join(" · ")}</p>
        </div>
        <Show when={isOwn() && !offer().receiver_id && !isOver(offer())}>
          <button class="btn icon" aria-label={texts().withdraw(name())} onClick={withdraw}>
            <Icon name="close" />
          </button>
        </Show>
      </header>
      <Show when={isOwn()} fallback={<Incoming offer={offer()} answers={answers()} />}>
        <Outgoing offer={offer()} answers={answers()} />
      </Show>
      <p class="readers dim small">
        <Icon name="eye" small />
        <span>
          {readers()} {isSecureContext ? "" : texts().plain} {isArriving(offer()) ? texts().keepOpen : ""}
        </span>
      </p>
    </article>
  );
}

function Incoming(props: OfferProps) {
  const own = () => props.answers.findLast((one) => one.accepted || isOver(one));
  const [inspected, { refetch }] = createResource(() => inspect(props.offer).catch(() => undefined), {
    initialValue: undefined,
  });
  const isForged = () => inspected.latest?.isSigned === false && Boolean(props.offer.signature);
  // An offer for all can be accepted again after something has gone wrong.
  const hasGoneWrong = () => isOver(own()!) && own()!.status !== "completed";
  const canAccept = () => !isOver(props.offer) && (!own() || hasGoneWrong());
  const [isBusy, setBusy] = createSignal(false);
  let buttons!: HTMLDivElement;

  function answer(send: () => Promise<unknown>) {
    // The buttons go away.
    buttons.closest("article")?.focus();
    setBusy(true);
    attempt(async () => void (await send().finally(() => setBusy(false))));
  }

  const take = () =>
    answer(async () => {
      // Throws if the list cannot be read.
      if (!inspected.latest && !(await refetch())) await inspect(props.offer);
      if (!isForged()) await accept(props.offer);
    });
  const reject = () => answer(() => callRoom("POST", [props.offer.transfer_id, "reject"], {}));

  return (
    <>
      <Show when={inspected.latest?.isSigned === false}>
        <p class="strip-msg" role="alert">
          <Icon name="warning" />
          {isForged() ? texts().forged : texts().unsigned}
        </p>
      </Show>
      <Show when={own()}>{(transfer) => <Progress transfer={transfer()} />}</Show>
      <Show when={!own() && isOver(props.offer)}>
        <p class="dim">{texts().withdrawn}</p>
      </Show>
      <Show when={canAccept()}>
        <FileList files={inspected.latest?.files ?? []} />
        <div class="row wrap answers" ref={buttons}>
          <button class="btn" classList={{ cta: !own() }} disabled={isBusy() || isForged()} onClick={take}>
            <Icon name="download" />
            {props.offer.file_count ? texts().zip : texts().download}
          </button>
          <button class="btn quiet" hidden={Boolean(own())} disabled={isBusy()} onClick={reject}>
            {texts().reject}
          </button>
        </div>
      </Show>
    </>
  );
}

function FileList(props: { files: OfferedFile[] }) {
  return (
    <Show when={props.files.length > 0}>
      <details class="listed">
        <summary>{texts().list}</summary>
        <ul>
          <For each={props.files.slice(0, listedMax)}>
            {(file) => (
              <li class="row">
                <span class="grow">{visible(file.path)}</span>
                <span class="dim num">{size(file.size)}</span>
              </li>
            )}
          </For>
          <Show when={props.files.length > listedMax}>
            <li class="dim">{texts().more(props.files.length - listedMax)}</li>
          </Show>
        </ul>
      </details>
    </Show>
  );
}

function Outgoing(props: OfferProps) {
  const isOpen = () => [props.offer, ...props.answers].some((one) => !isOver(one));
  const content = () => offered(props.offer.offer_id);
  const isMissing = () => isOpen() && !content() && !isPreparing();
  const isUnanswered = () =>
    !isOver(props.offer) && props.answers.every((one) => isOver(one) && !one.accepted);
  const isAway = (one: Transfer) => !isOver(one) && (!one.accepted || !participant(one.receiver_id)?.online);
  const canLeave = () => me() && (isUnanswered() || props.answers.some(isAway));
  const choose = (kind: "files" | "folder") => chooseSource(kind, offerFiles);
  return (
    <>
      <Show when={isMissing()}>
        <div class="strip-msg wrap">
          <span class="grow" role="status">
            {texts().again}
          </span>
          <button class="btn" onClick={() => choose("files")}>
            {props.offer.file_count ? texts().chooseFiles : texts().choose}
          </button>
          <Show when={props.offer.file_count}>
            <button class="btn" onClick={() => choose("folder")}>
              {texts().chooseFolder}
            </button>
          </Show>
        </div>
      </Show>
      <For each={props.answers}>{(transfer) => <Progress transfer={transfer} />}</For>
      <Show
        when={isUnanswered() && !props.offer.receiver_id && !isMissing() && !hasParcel(props.offer.offer_id)}
      >
        <p class="row">
          <span class="pulse" />
          {texts().waiting}
        </p>
      </Show>
      <Show when={isOver(props.offer) && props.answers.length === 0}>
        <p class="dim">{props.offer.error ?? texts().withdrawn}</p>
      </Show>
      <Parcel id={props.offer.offer_id} file={canLeave() ? content()?.file : undefined} />
    </>
  );
}
