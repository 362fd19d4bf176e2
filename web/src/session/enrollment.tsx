// Shown instead of the app while the server requires a second factor that the user has not set up.

import { onCleanup } from "solid-js";
import { connect } from "../api/events";
import { Brand } from "../components/brand";
import { openDialog } from "../components/dialog";
import { attempt } from "../components/toasts";
import { featureTexts } from "../i18n/features";
import { EnableDialog } from "../settings/second-factor";
import { logOut } from "./log-out";

const texts = () => featureTexts().session.enrollment;

export default function EnrollmentPage() {
  // The server has rejected the event socket so far, and the next retry may be many seconds away.
  onCleanup(() => void connect());

  return (
    <main class="standalone-page">
      <section class="standalone-card">
        <Brand />
        <div class="stack">
          <h1>{texts().title}</h1>
          <p class="muted">{texts().why}</p>
        </div>
        <button class="btn cta wide" onClick={() => openDialog((close) => <EnableDialog onClose={close} />)}>
          {texts().start}
        </button>
        <button class="btn wide" onClick={() => attempt(logOut)}>
          {texts().logOut}
        </button>
      </section>
    </main>
  );
}
