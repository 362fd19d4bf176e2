// Asks before something that cannot be taken back, or that changes much.

import { Dialog, openDialog } from "./dialog";
import { attempt } from "./messages";

interface Question {
  title: string;
  text: string;
  /** Says what happens, like every button. */
  button: string;
  isDangerous?: boolean;
  run: () => Promise<void>;
}

export function confirm(question: Question) {
  openDialog((close) => (
    <Dialog title={question.title} onClose={close}>
      <p>{question.text}</p>
      <div class="row end">
        <button
          class="btn"
          classList={{ cta: !question.isDangerous, bad: question.isDangerous }}
          autofocus
          onClick={() => {
            close();
            attempt(question.run);
          }}
        >
          {question.button}
        </button>
      </div>
    </Dialog>
  ));
}
