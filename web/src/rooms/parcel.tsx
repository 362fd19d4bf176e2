// A parcel is a file left on the server for an absent receiver. Its link expires after one download or one hour.

import { Match, Show, Switch, createSignal } from "solid-js";
import { api, type Problem } from "../api/client";
import type { Link, Project } from "../api/types";
import { applyChanges } from "../files/apply-changes";
import { stemLength } from "../files/paths";
import { formatDateTime } from "../format";
import { isWritable, projects } from "../layout/projects";
import { CopyField } from "../components/copy-field";
import { copyToClipboard } from "../components/clipboard";
import { Icon } from "../components/icon";
import { showError } from "../components/toasts";
import { linkUrl } from "../sharing/links";
import { uploadFile } from "../uploads/tus";
import { featureTexts } from "../i18n/features";
import { AddressWarning } from "../sharing/address-warning";

const texts = () => featureTexts().rooms.parcel;

interface ParcelState {
  /** From 0 to 1. */
  fraction?: number;
  controller?: AbortController;
  link?: Link;
}

/** Keyed by offer ID. Uploads continue while the user visits other pages. */
const [parcels, setParcels] = createSignal<Record<string, ParcelState | undefined>>({});

export function isUploadingParcel(): boolean {
  return Object.values(parcels()).some((parcel) => parcel?.controller);
}

/** Returns true if the offer's file has been uploaded as a parcel. */
export function hasParcel(offerId: string): boolean {
  return Boolean(parcels()[offerId]?.link);
}

/** Returns the project that stores parcels, preferably one that no other user can see. */
function parcelProject(): Project | undefined {
  const writable = projects().filter(isWritable);
  const rank = ({ role, members }: Project) => (role === "owner" ? 1 - 1 / members : members);
  return writable.sort((a, b) => rank(a) - rank(b))[0];
}

async function createParcel(id: string, file: File, { id: project }: Project) {
  const set = (parcel?: ParcelState) => setParcels({ ...parcels(), [id]: parcel });
  const controller = new AbortController();
  set({ controller, fraction: 0 });
  try {
    const path = await findFreeName(project, file.name);
    const onProgress = (bytes: number) => set({ controller, fraction: bytes / (file.size || 1) });
    await uploadFile({ project, path, file, replaces: 0 }, controller.signal, onProgress);
    const body = { path, parcel: true };
    const link = await api
      .post("/api/projects/{project}/shares", { params: { project }, body })
      .catch(async (error) => {
        // Without a link, the file would never be deleted.
        await applyChanges(project, [{ op: "delete", path }]).catch(() => {});
        throw error;
      });
    set({ link });
    await copyToClipboard(linkUrl(link)!);
  } catch (error) {
    set();
    if (!controller.signal.aborted) showError(error);
  }
}

/** The file is deleted with its link, so it must not replace an existing file. */
async function findFreeName(project: string, name: string): Promise<string> {
  const stem = stemLength(name);
  for (let count = 1; ; count++) {
    const free = count === 1 ? name : `${name.slice(0, stem)} (${count})${name.slice(stem)}`;
    try {
      await api.get("/api/projects/{project}/files/{path}", {
        params: { project, path: free },
        query: { meta: true },
      });
    } catch (error) {
      if ((error as Problem).status === 404) return free;
      throw error;
    }
  }
}

/** `file` is set if a parcel can be created now. */
export function Parcel(props: { id: string; file?: File }) {
  const parcel = () => parcels()[props.id];
  return (
    <Switch>
      <Match when={parcel()?.link}>
        {(link) => (
          <div class="receiver">
            <p role="status">{texts().ready(formatDateTime(link().expires!))}</p>
            <CopyField label={texts().link} text={linkUrl(link())!} />
            <AddressWarning />
          </div>
        )}
      </Match>
      <Match when={parcel()}>
        <div class="receiver">
          <p class="row">
            <span class="grow">{texts().sending}</span>
            <button
              class="btn icon"
              aria-label={texts().cancel}
              onClick={() => parcel()?.controller?.abort()}
            >
              <Icon name="close" />
            </button>
          </p>
          <progress value={parcel()?.fraction ?? 0} aria-label={texts().sending} />
        </div>
      </Match>
      <Match when={props.file && parcelProject()}>
        <p class="row wrap">
          <span class="muted">{texts().away}</span>
          <button class="link" onClick={() => createParcel(props.id, props.file!, parcelProject()!)}>
            {texts().leave}
          </button>
          <Show when={parcelProject()!.members > 1}>
            <small class="muted">{texts().seen(parcelProject()!.name)}</small>
          </Show>
        </p>
      </Match>
    </Switch>
  );
}
