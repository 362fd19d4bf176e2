// Sends a file from a project to one person, as a share link that allows a single download.

import { Show, createSignal } from "solid-js";
import type { Link } from "../api/types";
import { formatDate } from "../format";
import "../components/card.css";
import { CopyField } from "../components/copy-field";
import { copyToClipboard } from "../components/clipboard";
import { Dialog, openDialog } from "../components/dialog";
import { featureTexts } from "../i18n/features";
import { AddressWarning } from "./address-warning";
import { linkUrl, createOneTimeLink, ONE_TIME_LINK_DAYS } from "./links";

const texts = () => featureTexts().sharing.sendDialog;

export function openSendDialog(project: string, file: { name: string; path: string }) {
  openDialog((close) => <SendDialog project={project} name={file.name} path={file.path} onClose={close} />);
}

function SendDialog(props: { project: string; name: string; path: string; onClose: () => void }) {
  const [link, setLink] = createSignal<Link>();
  const [status, setStatus] = createSignal(texts().about(ONE_TIME_LINK_DAYS));
  const [problem, setProblem] = createSignal<string>();
  const [isBusy, setBusy] = createSignal(false);
  let result!: HTMLDivElement;

  async function create() {
    setBusy(true);
    setProblem(undefined);
    try {
      const created = await createOneTimeLink(props.project, props.path);
      const isCopied = await copyToClipboard(linkUrl(created)!);
      const ready = texts().ready(formatDate(created.expires!));
      setStatus(isCopied ? `${texts().copied} ${ready}` : ready);
      setLink(created);
      // The button that had the focus is gone now.
      result.querySelector("button")?.focus();
    } catch (error) {
      // Shown inline, because the dialog covers the toasts.
      setProblem((error as Error).message);
    }
    setBusy(false);
  }

  return (
    <Dialog title={texts().title(props.name)} onClose={props.onClose}>
      <p role="status">{status()}</p>
      <p class="danger small" role="alert" hidden={!problem()}>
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
        {(created) => (
          <div class="stack" ref={result}>
            <CopyField label={texts().link} text={linkUrl(created())!} />
            <AddressWarning />
            <p class="muted small">{texts().revoke}</p>
          </div>
        )}
      </Show>
    </Dialog>
  );
}
