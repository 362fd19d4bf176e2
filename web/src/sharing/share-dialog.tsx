// Shares a file or folder with the project's members, or with anyone through a link.

import { Show, createEffect, createMemo, createResource, createSignal, on, onMount, untrack } from "solid-js";
import { Problem } from "../api/client";
import { isUnavailable } from "../api/problem";
import type { Link, Project } from "../api/types";
import { findProject } from "../layout/projects";
import { Members } from "../people/members";
import { copyToClipboard } from "../components/clipboard";
import { Dialog, openDialog } from "../components/dialog";
import { Icon } from "../components/icon";
import { latestValue } from "../components/latest-value";
import { displayName } from "../files/paths";
import { featureTexts } from "../i18n/features";
import { AddressWarning } from "./address-warning";
import { LinkSettings } from "./link-settings";
import { linkUrl, links, linksTo, loadLinks, createLink, removeLink, type Consent } from "./links";
import { LinksCard } from "./links-card";
import { describeInactive } from "./link-state";
import { createReaders } from "./create-readers";
import { readersVersion, reloadReaders } from "./readers";

const texts = () => featureTexts().sharing.shareDialog;

/** The file or folder to share. The path is empty for a whole project. */
export interface ShareTarget {
  project: string;
  path: string;
  name: string;
  isFolder: boolean;
  /** The link to show. The default is the first working one without a download limit. */
  linkId?: string;
  /** Shown below the title. */
  note?: string;
}

export function openShareDialog(target: ShareTarget) {
  const project = findProject(target.project);
  if (project) openDialog((close) => <ShareDialog {...target} projectInfo={project} onClose={close} />);
}

/** A change that waits for the user's confirmation. */
interface Question {
  text: string;
  confirmLabel: string;
  run: () => Promise<void>;
}

/** Scrolls to a message, because the control that caused it can be at the other end of the dialog. */
function reveal(element: HTMLElement) {
  onMount(() => element.scrollIntoView({ block: "nearest" }));
}

function ShareDialog(props: ShareTarget & { projectInfo: Project; onClose: () => void }) {
  let linkSwitch!: HTMLButtonElement;
  const [status, setStatus] = createSignal<string>();
  /** Why the last change failed. It stays until the next change. */
  const [failure, setFailure] = createSignal<string>();
  const [question, setQuestion] = createSignal<Question>();
  const [isBusy, setBusy] = createSignal(false);
  const [linkId, setLinkId] = createSignal(untrack(() => props.linkId));
  const isDefault = (item: Link) => !item.inactive && item.downloads == null;
  const link = () =>
    linksTo(props.projectInfo.id, props.path).find((item) =>
      linkId() ? item.id === linkId() : isDefault(item),
    );

  const { readers, error } = createReaders(() => ({ project: props.projectInfo.id, path: props.path }));
  const [ownLinks] = createResource(readersVersion, () => loadLinks().then(() => true));
  const areOwnLinksLoaded = () => latestValue(ownLinks);
  /** The links that the switch does not control; `undefined` while they are unknown. */
  const otherLinks = () =>
    areOwnLinksLoaded() ? readers()?.links.filter(({ id }) => id !== (link()?.id ?? linkId())) : undefined;
  // The card stays after its last link was revoked, because it has the focus.
  const showsOtherLinks = createMemo((wasShown) => wasShown || Boolean(otherLinks()?.length));

  // A status such as “Link copied” is outdated once the link has been removed elsewhere.
  const shownId = createMemo(() => link()?.id);
  createEffect(on(shownId, () => isBusy() || setStatus(undefined)));

  /** Runs a change and shows the result inline, because the dialog covers the toasts. */
  async function runWithStatus(change: (consent: Consent) => Promise<string | void>, consent: Consent = {}) {
    setBusy(true);
    setQuestion(undefined);
    setStatus(undefined);
    setFailure(undefined);
    try {
      setStatus((await change(consent)) ?? undefined);
    } catch (error) {
      if (error instanceof Problem && error.code === "uploads-would-be-readable") {
        setQuestion({
          text: texts().revealUploads(displayName(error.params.name || props.name)),
          confirmLabel: texts().reveal,
          run: () => runWithStatus(change, { reveal_uploads: true }),
        });
      } else if (error instanceof Problem && isUnavailable(error.status)) {
        // The server may have made the change, and only its response was lost.
        setFailure(`${texts().notConfirmed} ${error.message}`);
        reloadReaders();
      } else {
        setFailure(`${texts().notSaved} ${(error as Error).message}`);
      }
    }
    setBusy(false);
  }

  async function copyLink(shareLink: Link): Promise<string> {
    const isCopied = await copyToClipboard(linkUrl(shareLink)!);
    return isCopied ? texts().copied(shareLink.expires ?? null) : texts().made;
  }

  async function turnOn(consent: Consent): Promise<string> {
    const created = await createLink(props.projectInfo.id, props.path, consent);
    setLinkId(created.id);
    return copyLink(created);
  }

  async function turnOff(existing: Link): Promise<string> {
    // Keep the switch from moving on to the user's next link.
    setLinkId(existing.id);
    await removeLink(existing);
    return texts().stopped;
  }

  function onSwitch() {
    const existing = link();
    if (existing) void runWithStatus(() => turnOff(existing));
    else if (question()) setQuestion(undefined);
    else if (props.path !== "") void runWithStatus(turnOn);
    else {
      const run = () => runWithStatus(turnOn);
      setQuestion({ text: texts().wholeProject(props.name), confirmLabel: texts().shareEverything, run });
    }
  }

  /** Ends the question, whose buttons have the focus. */
  async function answer(isConfirmed: boolean) {
    if (isConfirmed) await question()!.run();
    else setQuestion(undefined);
    linkSwitch.focus();
  }

  function describeLink(shareLink: Link | undefined): string {
    if (shareLink?.inactive) return describeInactive(shareLink);
    if (status()) return status()!;
    if (shareLink) return shareLink.opened > 0 ? texts().opened(shareLink.opened) : texts().never;

    const others = otherLinks();
    if (!others) return "";
    if (others.length + readers()!.omitted_links > 0) return texts().offButOthers;
    if (readers()!.invites.length > 0) return texts().offButInvites;
    return readers()!.members_only ? texts().off : "";
  }

  return (
    <Dialog title={texts().title(props.name)} onClose={props.onClose}>
      <Show when={props.note}>
        <p class="muted">{props.note}</p>
      </Show>
      <Members
        project={props.projectInfo}
        path={props.path}
        isFolder={props.isFolder}
        readers={readers()}
        onClose={props.onClose}
      />
      <Show when={link()}>
        <AddressWarning />
      </Show>
      <section class="card" aria-label={texts().anyone}>
        <header>
          <Icon name="link" class="ok" />
          <span class="grow">
            <span class="strong">{texts().anyone}</span>
            <br />
            <small class="muted" role="status">
              {describeLink(link())}
            </small>
          </span>
          <button
            ref={linkSwitch}
            class="switch"
            role="switch"
            aria-checked={link() !== undefined}
            aria-label={texts().anyone}
            disabled={isBusy() || ownLinks.state === "pending" || !links()}
            onClick={onSwitch}
          />
        </header>
        <Show when={failure()}>
          <ul>
            <li ref={reveal}>
              <Icon name="warning" />
              <span class="grow small danger" role="alert">
                {failure()}
              </span>
            </li>
          </ul>
        </Show>
        <Show when={question()} keyed>
          {({ text, confirmLabel }) => (
            <ul>
              <li class="wrap end" ref={reveal}>
                <span class="fill-row small warn" role="alert">
                  {text}
                </span>
                <span class="row">
                  <button class="btn" onClick={() => answer(false)}>
                    {texts().cancel}
                  </button>
                  <button class="btn danger" onClick={() => answer(true)}>
                    {confirmLabel}
                  </button>
                </span>
              </li>
            </ul>
          )}
        </Show>
        <Show when={link()}>
          {(shareLink) => (
            <ul>
              <li>
                <Show when={linkUrl(shareLink())} fallback={<span class="small muted">{texts().noUrl}</span>}>
                  {(url) => (
                    <>
                      <span class="grow truncate">{url().replace(/^https?:\/\//, "")}</span>
                      <button class="btn cta" onClick={async () => setStatus(await copyLink(shareLink()))}>
                        <Icon name="copy" />
                        {texts().copy}
                      </button>
                    </>
                  )}
                </Show>
              </li>
              <Show when={shareLink().withdrawn}>
                {(count) => (
                  <li class="small muted">{featureTexts().sharing.linkState.withdrawn(count())}</li>
                )}
              </Show>
              <LinkSettings
                link={shareLink()}
                canUpload={props.isFolder && !findProject(props.project)?.in_place}
                onChange={runWithStatus}
              />
            </ul>
          )}
        </Show>
      </section>
      <Show when={error() ?? (ownLinks.error as Error | undefined)}>
        {(error) => (
          <p class="small danger" role="alert">
            {texts().readersUnknown} {error().message}
          </p>
        )}
      </Show>
      <Show when={showsOtherLinks() && otherLinks()}>
        {(others) => (
          <LinksCard
            title={texts().others}
            note={texts().othersNote(others().length + readers()!.omitted_links)}
            project={props.projectInfo}
            links={others()}
          />
        )}
      </Show>
    </Dialog>
  );
}
