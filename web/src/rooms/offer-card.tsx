// The card for one offer: its contents, the actions for its sender or receiver, and who could read the data.

import { For, Match, Show, Switch, createMemo, createResource, createSignal, untrack } from "solid-js";
import { iconOf } from "../files/kinds";
import { displayName } from "../files/paths";
import { formatSize } from "../format";
import { Icon } from "../components/icon";
import { attempt } from "../components/toasts";
import { me } from "../session/session";
import { chooseSource } from "../uploads/add";
import { featureTexts } from "../i18n/features";
import { rooms } from "./instance";
import { isFinished, type OfferedFile, type Transfer } from "./messages";
import { watchOtherTabs } from "./other-tabs";
import { Parcel, hasParcel } from "./parcel";
import { Progress, participantName } from "./progress";

/** Further files in a folder are only counted. */
const MAX_LISTED_FILES = 100;

const texts = () => featureTexts().rooms.offerCard;

interface OfferProps {
  offer: Transfer;
  /** The transfers of the receivers who have responded, or of the offer's only addressee. */
  responses: Transfer[];
}

export function OfferCard(props: { id: string }) {
  const { api, room, state } = rooms().client;
  const { directReceiver, routes } = rooms();
  const transfers = createMemo(() => state.transfers.filter((transfer) => transfer.offer_id === props.id));
  const responses = () => transfers().filter((transfer) => transfer.receiver_id);
  // Keeps its last value while the card is being removed.
  const offer = createMemo<Transfer>(
    (last) => transfers().find((transfer) => !transfer.receiver_id) ?? transfers()[0] ?? last!,
  );
  const isOwn = () => offer().sender_id === room()?.self;
  const name = () => displayName(offer().filename);
  const icon = () => iconOf({ type: offer().file_count ? "folder" : "file", mime_type: offer().mime_type });
  const party = () => {
    if (!isOwn()) return texts().from(participantName(offer().sender_id));
    return offer().receiver_id ? texts().to(participantName(offer().receiver_id)) : texts().all;
  };
  const details = () => [
    offer().file_count && texts().files(offer().file_count),
    formatSize(offer().file_size),
    party(),
  ];
  const readers = () => {
    const accepted = responses().filter((transfer) => transfer.accepted);
    if (accepted.length > 0 && accepted.every((transfer) => routes.isDirect(transfer.transfer_id)))
      return texts().direct;
    return texts().relay;
  };
  const withdraw = () => attempt(() => api.cancel(room()!, offer().transfer_id));
  return (
    <article class="card offer" aria-label={name()} tabindex="-1">
      <header>
        <span class="badge">
          <Icon {...icon()} />
        </span>
        <div class="grow">
          <h2>{name()}</h2>
          <p class="muted">{details().filter(Boolean).join(" · ")}</p>
        </div>
        <Show when={isOwn() && !offer().receiver_id && !isFinished(offer())}>
          <button class="btn icon" aria-label={texts().withdraw(name())} onClick={withdraw}>
            <Icon name="close" />
          </button>
        </Show>
      </header>
      <Show when={isOwn()} fallback={<Incoming offer={offer()} responses={responses()} />}>
        <Outgoing offer={offer()} responses={responses()} />
      </Show>
      <p class="readers muted small">
        <Icon name="eye" small />
        <span>
          {readers()} {isSecureContext ? "" : texts().plain}{" "}
          {directReceiver.isReceiving(offer()) ? texts().keepOpen : ""}
        </span>
      </p>
    </article>
  );
}

function Incoming(props: OfferProps) {
  const { api, room } = rooms().client;
  const { accept, inspect } = rooms().receiver;
  const ownTransfer = () => props.responses.findLast((transfer) => transfer.accepted || isFinished(transfer));
  const [inspected, { refetch }] = createResource(() => inspect(props.offer).catch(() => undefined), {
    initialValue: undefined,
  });
  const isForged = () => inspected.latest?.isSigned === false && Boolean(props.offer.signature);
  // An offer to everyone can be accepted again after a failed transfer.
  const hasFailed = () => isFinished(ownTransfer()!) && ownTransfer()!.status !== "completed";
  const canAccept = () => !isFinished(props.offer) && (!ownTransfer() || hasFailed());
  const [isBusy, setBusy] = createSignal(false);
  let buttons!: HTMLDivElement;

  function respond(send: () => Promise<unknown>) {
    // Move the focus, because the buttons are about to disappear.
    buttons.closest("article")?.focus();
    setBusy(true);
    attempt(async () => void (await send().finally(() => setBusy(false))));
  }

  const acceptOffer = () =>
    respond(async () => {
      // If the file list still has not loaded, call `inspect` directly so that its error is thrown.
      if (!inspected.latest && !(await refetch())) await inspect(props.offer);
      if (!isForged()) await accept(props.offer);
    });
  const rejectOffer = () => respond(() => api.reject(room()!, props.offer.transfer_id));

  return (
    <>
      <Show when={inspected.latest?.isSigned === false}>
        <p class="banner" role="alert">
          <Icon name="warning" />
          {isForged() ? texts().forged : texts().unsigned}
        </p>
      </Show>
      <Show when={ownTransfer()}>{(transfer) => <Progress transfer={transfer()} />}</Show>
      <Show when={!ownTransfer() && isFinished(props.offer)}>
        <p class="muted">{texts().withdrawn}</p>
      </Show>
      <Show when={canAccept()}>
        <FileList files={inspected.latest?.files ?? []} />
        <div class="row wrap offer-actions" ref={buttons}>
          <button
            class="btn"
            classList={{ cta: !ownTransfer() }}
            disabled={isBusy() || isForged()}
            onClick={acceptOffer}
          >
            <Icon name="download" />
            {props.offer.file_count ? texts().zip : texts().download}
          </button>
          <button class="btn quiet" hidden={Boolean(ownTransfer())} disabled={isBusy()} onClick={rejectOffer}>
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
          <For each={props.files.slice(0, MAX_LISTED_FILES)}>
            {(file) => (
              <li class="row">
                <span class="grow">{displayName(file.path)}</span>
                <span class="muted num">{formatSize(file.size)}</span>
              </li>
            )}
          </For>
          <Show when={props.files.length > MAX_LISTED_FILES}>
            <li class="muted">{texts().more(props.files.length - MAX_LISTED_FILES)}</li>
          </Show>
        </ul>
      </details>
    </Show>
  );
}

function Outgoing(props: OfferProps) {
  const { participant } = rooms().client;
  const { isPreparing, offeredContent } = rooms().sender;
  const isOpen = () => [props.offer, ...props.responses].some((transfer) => !isFinished(transfer));
  const content = () => offeredContent(props.offer.offer_id);
  const isMissing = () => isOpen() && !content() && !isPreparing();
  const isUnanswered = () =>
    !isFinished(props.offer) &&
    props.responses.every((transfer) => isFinished(transfer) && !transfer.accepted);
  const isAbsent = (transfer: Transfer) =>
    !isFinished(transfer) && (!transfer.accepted || !participant(transfer.receiver_id)?.online);
  const canCreateParcel = () => me() && (isUnanswered() || props.responses.some(isAbsent));
  return (
    <>
      <Show when={isMissing()}>
        <MissingFiles offer={props.offer} />
      </Show>
      <For each={props.responses}>{(transfer) => <Progress transfer={transfer} />}</For>
      <Show
        when={isUnanswered() && !props.offer.receiver_id && !isMissing() && !hasParcel(props.offer.offer_id)}
      >
        <p class="row">
          <span class="pulse" />
          {texts().waiting}
        </p>
      </Show>
      <Show when={isFinished(props.offer) && props.responses.length === 0}>
        <p class="muted">{props.offer.error ?? texts().withdrawn}</p>
      </Show>
      <Parcel id={props.offer.offer_id} file={canCreateParcel() ? content()?.file : undefined} />
    </>
  );
}

/** Explains why this tab cannot send one of its participant's offers. */
function MissingFiles(props: { offer: Transfer }) {
  const isInOtherTab = watchOtherTabs(untrack(() => props.offer.offer_id));
  const choose = (kind: "files" | "folder") => chooseSource(kind, rooms().sender.offerFiles);
  return (
    <Switch>
      <Match when={isInOtherTab()}>
        <p role="status">{texts().otherTab}</p>
      </Match>
      <Match when={isInOtherTab() === false}>
        <div class="banner wrap">
          <span class="grow" role="status">
            {texts().retry}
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
      </Match>
    </Switch>
  );
}
