// The settings of the user, which count for all of their browsers and devices.

import { createSignal } from "solid-js";
import { Card } from "../parts/card";
import { Pick } from "../parts/pick";
import { attempt } from "../parts/messages";
import { me } from "../session/session";
import { language, words } from "../words";
import { PasskeysCard } from "./passkeys";
import { PasswordRow } from "./password";
import { changePreferences, preferences, type Preferences } from "./preferences";
import { SecondFactorRow } from "./second-factor";
import { SessionsCard } from "./sessions";
import { SpeedCard } from "./speed";

const texts = words({
  en: {
    title: "Settings",
    account: (user: string) => `Account of ${user}`,
    accountNote: "How you log in",
    page: "This app",
    look: "Look",
    system: "As the system",
    light: "Light",
    dark: "Dark",
    keys: "Commands by single letters",
    language: "Language",
  },
  de: {
    title: "Einstellungen",
    account: (user) => `Konto von ${user}`,
    accountNote: "Wie du dich anmeldest",
    page: "Diese App",
    look: "Aussehen",
    system: "Wie das System",
    light: "Hell",
    dark: "Dunkel",
    keys: "Befehle mit einzelnen Buchstaben",
    language: "Sprache",
  },
});

export default function SettingsPage() {
  /** Grows when all sessions but this one have ended. */
  const [ends, setEnds] = createSignal(0);
  const change = (changed: Preferences) => attempt(() => changePreferences(changed));
  const hasKeys = () => preferences().letter_keys !== false;
  return (
    <>
      <header class="head">
        <h1>{texts().title}</h1>
      </header>
      <div class="body">
        <div class="cols">
          <div class="stack">
            <Card title={texts().account(me()!.user)} note={texts().accountNote}>
              <PasswordRow onChanged={() => setEnds(ends() + 1)} />
              <SecondFactorRow />
            </Card>
            <PasskeysCard />
            <Card title={texts().page}>
              <li>
                <span class="grow">{texts().language}</span>
                <Pick
                  label={texts().language}
                  value={language()}
                  options={[
                    ["en", "English"],
                    ["de", "Deutsch"],
                  ]}
                  onPick={(language) => change({ language })}
                />
              </li>
              <li>
                <span class="grow">{texts().look}</span>
                <Pick
                  label={texts().look}
                  value={preferences().look ?? "system"}
                  options={(["system", "light", "dark"] as const).map(
                    (look) => [look, texts()[look]] as const,
                  )}
                  onPick={(look) => change({ look })}
                />
              </li>
              <li>
                <span class="grow">{texts().keys}</span>
                <button
                  class="switch"
                  role="switch"
                  aria-checked={hasKeys()}
                  aria-label={texts().keys}
                  onClick={() => change({ letter_keys: !hasKeys() })}
                />
              </li>
            </Card>
            <SessionsCard ends={ends()} />
          </div>
          <SpeedCard />
        </div>
      </div>
    </>
  );
}
