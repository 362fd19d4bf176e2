// The user's settings, which apply to all of their browsers and devices.

import { createSignal } from "solid-js";
import { Card } from "../components/card";
import { Select } from "../components/select";
import { showError } from "../components/toasts";
import { loadMe, me } from "../session/session";
import { language } from "../i18n";
import { featureTexts } from "../i18n/features";
import { languages } from "../i18n/load";
import { PasskeysCard } from "./passkeys";
import { PasswordRow } from "./password";
import { changePreferences, preferences, type Preferences } from "./preferences";
import { SecondFactorRow } from "./second-factor";
import { SessionsCard } from "./sessions";
import { SpeedCard } from "./speed";
import { api } from "../api/client";
import { openRenameDialog } from "../people/rename-dialog";

const texts = () => featureTexts().settings.page;

function changeName() {
  openRenameDialog({
    title: texts().changeName,
    note: texts().nameNote(me()!.user),
    name: me()!.display_name,
    maxLength: 64,
    save: (name) => api.patch("/api/me", { body: { display_name: name } }).then(loadMe),
  });
}

export default function SettingsPage() {
  /** Incremented when all other sessions have been revoked, to reload the list. */
  const [sessionsVersion, setSessionsVersion] = createSignal(0);
  const change = (changed: Preferences) => changePreferences(changed).catch(showError);
  const hasLetterShortcuts = () => preferences().letter_keys !== false;
  return (
    <>
      <header class="page-header">
        <h1>{texts().title}</h1>
      </header>
      <div class="body">
        <div class="cols">
          <div class="stack">
            <Card title={texts().account(me()!.user)} note={texts().accountNote}>
              <li>
                <span class="grow">
                  {texts().name}
                  <br />
                  <small class="muted">{me()!.display_name}</small>
                </span>
                <button class="btn" aria-label={texts().changeName} onClick={changeName}>
                  {featureTexts().settings.password.change}
                </button>
              </li>
              <PasswordRow onChanged={() => setSessionsVersion(sessionsVersion() + 1)} />
              <SecondFactorRow />
            </Card>
            <PasskeysCard />
            <Card title={texts().page}>
              <li>
                <span class="grow">{texts().language}</span>
                <Select
                  label={texts().language}
                  value={language()}
                  options={languages()}
                  onChange={(language) => change({ language })}
                />
              </li>
              <li>
                <span class="grow">{texts().theme}</span>
                <Select
                  label={texts().theme}
                  value={preferences().look ?? "system"}
                  options={(["system", "light", "dark"] as const).map(
                    (look) => [look, texts()[look]] as const,
                  )}
                  onChange={(look) => change({ look })}
                />
              </li>
              <li>
                <span class="grow">{texts().keys}</span>
                <button
                  class="switch"
                  role="switch"
                  aria-checked={hasLetterShortcuts()}
                  aria-label={texts().keys}
                  onClick={() => change({ letter_keys: !hasLetterShortcuts() })}
                />
              </li>
            </Card>
            <SessionsCard refreshKey={sessionsVersion()} />
          </div>
          <SpeedCard />
        </div>
      </div>
    </>
  );
}
