// Sends a file from a project to one person, as a share link that allows a single download.

import { Show, createSignal } from "solid-js";
import type { Link } from "../api/types";
import { date } from "../format";
import "../parts/card.css";
import { Copied } from "../parts/copied";
import { copy } from "../parts/copy";
import { Dialog, openDialog } from "../parts/dialog";
import { words } from "../words";
import { addressOf, makeOneTimeLink, oneTimeLinkDays } from "./links";

const texts = words({
  en: {
    title: (name: string) => `Send “${name}”`,
    about: (days: number) =>
      `Create a link that works for one download within ${days} days. The recipient needs no account.`,
    create: "Create link",
    copied: "Link copied.",
    ready: (end: string) => `It works for one download, until ${end}.`,
    revoke: "You can revoke it under “Links I shared”.",
    link: "link",
  },
  de: {
    title: (name) => `„${name}“ senden`,
    about: (days) => `Erstelle einen Link, der ${days} Tage lang für einen Download gilt, auch ohne Konto.`,
    create: "Link erstellen",
    copied: "Link kopiert.",
    ready: (end) => `Er gilt für einen Download, bis ${end}.`,
    revoke: "Unter „Meine Links“ kannst du ihn widerrufen.",
    link: "Link",
  },
});

export function openSendDialog(project: string, file: { name: string; path: string }) {
  openDialog((close) => <SendDialog project={project} name={file.name} path={file.path} onClose={close} />);
}

function SendDialog(props: { project: string; name: string; path: string; onClose: () => void }) {
  const [link, setLink] = createSignal<Link>();
  const [status, setStatus] = createSignal(texts().about(oneTimeLinkDays));
  const [problem, setProblem] = createSignal<string>();
  const [isBusy, setBusy] = createSignal(false);
  let result!: HTMLDivElement;

  async function create() {
    setBusy(true);
    setProblem(undefined);
    try {
      const made = await makeOneTimeLink(props.project, props.path);
      const isCopied = await copy(addressOf(made)!);
      const ready = texts().ready(date(made.expires!));
      setStatus(isCopied ? `${texts().copied} ${ready}` : ready);
      setLink(made);
      // The button that had the focus is gone now.
      result.querySelector("button")?.focus();
    } catch (error) {
      // Shown here, because the dialog covers the page's messages.
      setProblem((error as Error).message);
    }
    setBusy(false);
  }

  return (
    <Dialog title={texts().title(props.name)} onClose={props.onClose}>
      <p role="status">{status()}</p>
      <p class="bad small" role="alert" hidden={!problem()}>
        {problem()}
      </p>
      <Show
        when={link()}
        fallback={
          <div class="row end">
            <button class="btn cta" autofocus disabled={isBusy()} onClick={create}>
              {texts().create}
            </button>
          </div>
        }
      >
        {(made) => (
          <div class="stack" ref={result}>
            <Copied label={texts().link} text={addressOf(made())!} />
            <p class="dim small">{texts().revoke}</p>
          </div>
        )}
      </Show>
    </Dialog>
  );
}
