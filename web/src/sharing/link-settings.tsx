// The settings rows below a share link. Changes apply immediately.

import { Show, createSignal } from "solid-js";
import type { Link } from "../api/types";
import { formatFutureDate, formatSize } from "../format";
import { copyToClipboard } from "../components/clipboard";
import { Icon } from "../components/icon";
import { Select } from "../components/select";
import { featureTexts } from "../i18n/features";
import { changeLink, daysFromNow, daysUntil, type Consent, type LinkChange, type LinkKind } from "./links";
import { generatePassphrase } from "./passphrase";

const texts = () => featureTexts().sharing.linkSettings;

const EXPIRY_DAYS = [1, 7, 30, 365];
/** The server's default, which decimal units would round to “11 GB”. */
const DEFAULT_UPLOAD_BYTES = 10 * 2 ** 30;
const UPLOAD_LIMITS_BYTES = [1e8, 1e9, DEFAULT_UPLOAD_BYTES, 1e11, 1e12];

const formatLimit = (bytes: number) => (bytes === DEFAULT_UPLOAD_BYTES ? "10 GiB" : formatSize(bytes));

interface SettingsProps {
  link: Link;
  canUpload: boolean;
  /** Runs a change, and shows the message it returns. Resolves when the change has succeeded or failed. */
  onChange: (change: (consent: Consent) => Promise<string | void>) => Promise<void>;
}

export function LinkSettings(props: SettingsProps) {
  const change = (changes: LinkChange) =>
    props.onChange((consent) => changeLink(props.link, { ...changes, ...consent }));
  const kinds = (): [LinkKind, string][] => [
    ["read", texts().read],
    ["upload", texts().upload],
    ["both", texts().both],
  ];
  /** The current expiry date is always one of the options. */
  const currentExpiry = () => (props.link.expires ? "now" : "never");
  const expiryOptions = (): [string, string][] => [
    ...(props.link.expires ? [["now", formatFutureDate(props.link.expires)] as [string, string]] : []),
    ...EXPIRY_DAYS.filter((days) => !props.link.expires || daysUntil(props.link.expires) !== days).map(
      (days): [string, string] => [String(days), texts().days(days)],
    ),
    ["never", texts().never],
  ];
  /** The current limit is always one of the options, and replaces an option that looks the same. */
  const uploadOptions = () => {
    const current = props.link.upload_bytes!;
    const others = UPLOAD_LIMITS_BYTES.filter((bytes) => formatLimit(bytes) !== formatLimit(current));
    return [...others, current]
      .sort((a, b) => a - b)
      .map((bytes) => [String(bytes), formatLimit(bytes)] as const);
  };

  return (
    <>
      <Show when={props.canUpload}>
        <li>
          <Icon name="eye" />
          <span class="grow">{texts().can}</span>
          <Select
            label={texts().can}
            value={props.link.kind}
            options={kinds()}
            onChange={(kind) => change({ kind })}
          />
        </li>
      </Show>
      <Show when={props.link.upload_bytes}>
        <li>
          <Icon name="upload" />
          <span class="grow">{texts().uploadLimit}</span>
          <Select
            label={texts().uploadLimit}
            value={String(props.link.upload_bytes)}
            options={uploadOptions()}
            onChange={(bytes) => change({ upload_bytes: Number(bytes) })}
          />
        </li>
      </Show>
      <PasswordRow {...props} />
      <li>
        <Icon name="clock" />
        <span class="grow">{texts().expires}</span>
        <Select
          label={texts().expires}
          value={currentExpiry()}
          options={expiryOptions()}
          onChange={(expiry) => change({ expires: expiry === "never" ? null : daysFromNow(Number(expiry)) })}
        />
      </li>
    </>
  );
}

function PasswordRow(props: SettingsProps) {
  /** The server stores only a hash, so the password is visible only until the dialog closes. */
  const [password, setPassword] = createSignal<string>();

  const set = (next: string | undefined) =>
    props.onChange(async (consent) => {
      await changeLink(props.link, { password: next ?? null, ...consent });
      setPassword(next);
      if (next && (await copyToClipboard(next))) return texts().copied;
    });

  return (
    <li>
      <Icon name="lock" />
      <span class="grow">{texts().password}</span>
      <Show
        when={props.link.password}
        fallback={
          <button class="btn quiet" onClick={() => set(generatePassphrase())}>
            {texts().add}
          </button>
        }
      >
        <Show
          when={password()}
          fallback={
            <>
              <span class="small muted">{texts().isSet}</span>
              <button class="btn quiet" onClick={() => set(generatePassphrase())}>
                {texts().renew}
              </button>
            </>
          }
        >
          {(value) => (
            <button
              class="row copied"
              aria-label={`${texts().copy}: ${value()}`}
              onClick={() =>
                props.onChange(async () => ((await copyToClipboard(value())) ? texts().copied : undefined))
              }
            >
              {value()}
              <Icon name="copy" small />
            </button>
          )}
        </Show>
        <button class="btn icon" aria-label={texts().remove} onClick={() => set(undefined)}>
          <Icon name="close" small />
        </button>
      </Show>
    </li>
  );
}
