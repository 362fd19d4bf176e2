// The user's settings, which apply to all of their browsers and devices.

import { createSignal } from "solid-js";
import { Card } from "../components/card";
import { Select } from "../components/select";
import { attempt } from "../components/toasts";
import { me } from "../session/session";
import { language, featureTexts } from "../i18n";
import { languages } from "../i18n/load";
import { PasskeysCard } from "./passkeys";
import { PasswordRow } from "./password";
import { changePreferences, preferences, type Preferences } from "./preferences";
import { SecondFactorRow } from "./second-factor";
import { SessionsCard } from "./sessions";
import { SpeedCard } from "./speed";

const texts = () => featureTexts().settings.page;

export default function SettingsPage() {
  /** Incremented when all other sessions have been revoked, to reload the list. */
  const [sessionsVersion, setSessionsVersion] = createSignal(0);
  const change = (changed: Preferences) => attempt(() => changePreferences(changed));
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
